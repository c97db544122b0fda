"""django-pghistory builds a table of versions, which triggers fill."""

import pghistory

from tests.contrib.claims.packages.shop import Named, migrated, rename


@pghistory.track()
class Shop(Named):
    pass


def run(held):
    shop = Shop.objects.create(name="acme")
    rename(shop, "apex")
    shop.events.earliest("pgh_id").revert()
    assert [each.name for each in shop.events.order_by("pgh_id")] == ["acme", "apex", "acme"]
    shop.events.latest("pgh_id").delete()
    migrated("ShopEvent").objects.filter(name="acme").delete()
    assert held() == ["shop:acme"]
