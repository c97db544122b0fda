"""django-modeltranslation imports this module once all models exist."""

from modeltranslation.translator import translator

from tests.applications.packages.with_modeltranslation import Post, PostOptions

translator.register(Post, PostOptions)
