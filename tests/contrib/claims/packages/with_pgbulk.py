"""django-pgbulk builds its own SQL."""

import pgbulk
import pytest
from django.db import NotSupportedError, models

from namestore.contrib.django.fields import UniqueNameField
from tests.contrib.claims.packages.shop import Named


class Shop(Named):
    visits = models.IntegerField(default=0)
    city = models.CharField(max_length=30, default="rome")
    sign = UniqueNameField(namespace="sign", owner_field="uid", scope="city", max_length=30)


def run(held):
    shop = Shop.objects.create(name="acme")
    shop.name, shop.visits = "apex", 1
    for write in (
        lambda: pgbulk.update(Shop, [shop], ["name"]),
        lambda: pgbulk.update(Shop, [shop], ["uid"]),
        lambda: pgbulk.update(Shop, [shop], ["city"]),
        lambda: pgbulk.upsert(Shop, [shop], ["uid"], ["name"]),
        lambda: pgbulk.copy(Shop, [Shop(name="peak")]),
    ):
        with pytest.raises(NotSupportedError):
            write()
    pgbulk.update(Shop, [shop], ["visits"])
    assert list(Shop.objects.values_list("name", "visits")) == [("acme", 1)]
    assert held() == ["shop:acme"]
