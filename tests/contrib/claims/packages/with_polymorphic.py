"""django-polymorphic loads and deletes rows as their subclasses."""

from polymorphic.models import PolymorphicModel

from namestore.contrib.django.fields import UniqueNameField
from tests.contrib.claims.packages.shop import Named, rename


class Shop(PolymorphicModel, Named):
    pass


class Chain(Shop):
    brand = UniqueNameField(namespace="brand", max_length=30)


def run(held):
    Shop.objects.create(name="acme")
    Chain.objects.create(name="apex", brand="a")
    rename(Shop.objects.get(name="apex"), "peak")
    assert held() == ["brand:a", "shop:acme", "shop:peak"]
    Chain.objects.get().delete(keep_parents=True)
    assert held() == ["shop:acme", "shop:peak"]
    Chain.objects.create(name="apex", brand="b")
    Shop.objects.all().delete()
    assert held() == []
