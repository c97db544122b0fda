"""django-safedelete hides rows from its managers."""

from safedelete.models import HARD_DELETE, SafeDeleteModel

from tests.contrib.claims.packages.shop import Named


class Shop(Named, SafeDeleteModel):
    pass


def run(held):
    shop = Shop.objects.create(name="acme")
    Shop.objects.all().delete()
    assert (Shop.objects.count(), held()) == (0, ["shop:acme"])
    shop.refresh_from_db()
    shop.name = "apex"
    shop.undelete()
    assert held() == ["shop:apex"]
    shop.delete(force_policy=HARD_DELETE)
    assert held() == []
