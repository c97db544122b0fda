"""django-import-export previews an import in a transaction that it rolls back."""

from concurrent.futures import ThreadPoolExecutor
from uuid import uuid4

import pytest
from django.db import NotSupportedError, models
from tablib import Dataset

from namestore.contrib.django.fields import UniqueSlugField


class Post(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    title = models.TextField()
    slug = UniqueSlugField(namespace="post", populate_from="title")


def run(held):
    from import_export.resources import modelresource_factory

    def load(*, dry_run=False, **options):
        resource = modelresource_factory(Post, meta_options=options)()
        data = Dataset(["", "Sale"], ["", "Sale"], headers=["id", "title"])
        resource.import_data(data, dry_run=dry_run, raise_errors=True)

    with ThreadPoolExecutor() as another_worker:
        another_worker.submit(load, dry_run=True).result()
    assert held() == ["post:sale?", "post:sale-2?"]
    load()
    assert held() == ["post:sale", "post:sale-2"]
    with pytest.raises(Exception, match="bulk_create") as raised:
        load(use_bulk=True)
    assert isinstance(getattr(raised.value, "error", raised.value), NotSupportedError)
