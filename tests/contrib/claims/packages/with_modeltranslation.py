"""django-modeltranslation adds a field for each language to a finished class."""

from uuid import uuid4

import pytest
from django.core.management import call_command
from django.db import NotSupportedError, models
from django.utils import translation
from modeltranslation.translator import TranslationOptions

from namestore.contrib.django import bypass
from namestore.contrib.django.fields import UniqueSlugField
from namestore.errors import NameRefused
from tests.contrib.claims.packages.shop import migrated


class Post(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    title = models.CharField(max_length=200)
    slug = UniqueSlugField(namespace="post", populate_from="title")


class PostOptions(TranslationOptions):
    fields = ("title", "slug")
    field_options = {  # noqa: RUF012  # as the package expects it
        "slug": {
            each: {"namespace": f"post-{each}", "populate_from": f"title_{each}"}
            for each in ("en", "de")
        }
    }


def run(held):
    post = Post.objects.create(title_en="Hello", title_de="Hallo")
    assert held() == ["post-de:hallo", "post-en:hello"]
    with translation.override("de"):
        post.slug = "hello"
        post.full_clean()
        post.save()
        with pytest.raises(NameRefused):
            Post.objects.create(title="Other", slug="hello")
        with pytest.raises(NotSupportedError):
            Post.objects.update(slug="other")
    assert held() == ["post-de:hello", "post-en:hello"]
    old = migrated("Post").objects.get()
    old.slug, old.slug_en = "unused", "hi"
    old.save()
    assert held() == ["post-de:hello", "post-en:hi"]
    post.delete()
    assert held() == []
    call_command("update_translation_fields", verbosity=0)  # its updates match no row
    with bypass():  # a row from before the translation
        migrated("Post").objects.create(title="Hello", slug="hello")
    with pytest.raises(NotSupportedError):
        call_command("update_translation_fields", verbosity=0)
    with bypass():
        call_command("update_translation_fields", verbosity=0)
    call_command("namestore_reconcile", "--fix", verbosity=0)
    assert held() == ["post-en:hello"]
    Post.objects.get().delete()
    Post.objects.create(title_en="Hello", title_de="Hallo")
