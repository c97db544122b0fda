"""django-parler keeps translated fields in a table of their own."""

from uuid import uuid4

import pytest
from django.db import models
from parler.models import TranslatableModel, TranslatedFields

from namestore.contrib.django.fields import UniqueSlugField
from namestore.errors import NameRefused


class Post(TranslatableModel):
    translations = TranslatedFields(
        uid=models.UUIDField(default=uuid4, unique=True, editable=False),
        title=models.CharField(max_length=200),
        slug=UniqueSlugField(
            namespace="post", owner_field="uid", scope="language_code", populate_from="title"
        ),
    )


def run(held):
    post = Post.objects.language("en").create(title="Hello")
    post.create_translation("de", title="Hello")
    assert held() == ["post:de/hello", "post:en/hello"]
    with pytest.raises(NameRefused):
        Post.objects.language("de").create(title="Other", slug="hello")
    post.delete_translation("de")
    assert held() == ["post:en/hello"]
    post.delete()
    assert held() == []
