"""django-clone copies a row, and changes the texts that must be unique."""

from uuid import uuid4

import pytest
from django.db import IntegrityError
from model_clone.models import CloneModel

from tests.contrib.claims.packages.shop import Named


class Shop(Named, CloneModel):
    pass


def run(held):
    shop = Shop.objects.create(name="acme")
    with pytest.raises(IntegrityError, match="uid"):
        shop.make_clone()
    twin = shop.make_clone(attrs={"uid": uuid4()})
    assert held() == ["shop:acme", f"shop:{twin.name}"]
