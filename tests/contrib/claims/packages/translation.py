"""django-modeltranslation imports this module once all models exist."""

from modeltranslation.translator import translator

from tests.contrib.claims.packages.with_modeltranslation import Post, PostOptions

translator.register(Post, PostOptions)
