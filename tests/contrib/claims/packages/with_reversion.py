"""django-reversion writes old versions back, also those of deleted rows."""

import pytest
import reversion

from namestore.errors import NameRefused
from tests.contrib.claims.packages.shop import Named, rename


@reversion.register()
class Shop(Named):
    pass


def run(held):
    from reversion.models import Version

    with reversion.create_revision():
        shop = Shop.objects.create(name="acme")
    version = Version.objects.get()
    rename(shop, "apex")
    version.revision.revert()
    assert held() == ["shop:acme"]
    shop.delete()
    rival = Shop.objects.create(name="acme")
    with pytest.raises((NameRefused, reversion.RevertError)):
        version.revision.revert()
    rival.delete()
    version.revision.revert()
    assert held() == ["shop:acme"]
