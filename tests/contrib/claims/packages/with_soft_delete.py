"""django-soft-delete sends pre_delete, and keeps the row."""

from django.db import transaction
from django_softdelete.models import SoftDeleteModel

from tests.contrib.claims.packages.shop import Named


class Shop(Named, SoftDeleteModel):
    pass


def run(held):
    shop = Shop.objects.create(name="acme")
    for using in (None, "default"):
        shop.delete(using=using)
        shop.restore()
        with transaction.atomic():
            shop.delete(using=using)
        assert held() == ["shop:acme"]
    shop.hard_delete()
    assert held() == []
