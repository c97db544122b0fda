"""django-simple-history copies the fields into a table of versions."""

from uuid import uuid4

import pytest
from django.db import NotSupportedError, models
from simple_history.models import HistoricalRecords
from simple_history.utils import bulk_create_with_history, update_change_reason

from namestore.contrib.django.fields import UniqueSlugField
from tests.contrib.claims.packages.shop import Named, migrated, rename


class Shop(Named):
    history = HistoricalRecords()


class Page(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    shop = models.ForeignKey(Shop, models.CASCADE)
    slug = UniqueSlugField(namespace="page", scope="shop")
    history = HistoricalRecords()


def run(held):
    shop = Shop.objects.create(name="acme")
    shop.page_set.create(slug="home")
    rename(shop, "apex")
    update_change_reason(shop, "a better name")
    assert held() == [f"page:{shop.uid}/home", "shop:apex"]
    shop.history.earliest().instance.save()
    assert [each.name for each in shop.history.all()] == ["acme", "apex", "acme"]
    Page.history.all().delete()
    migrated("HistoricalShop").objects.all().delete()
    assert held() == [f"page:{shop.uid}/home", "shop:acme"]
    with pytest.raises(NotSupportedError):
        bulk_create_with_history([Shop(name="bulk")], Shop)
    shop.delete()
    assert held() == []
