"""django-model-utils wraps save() and the fields to track them, and hides removed rows."""

from model_utils import FieldTracker
from model_utils.models import SoftDeletableModel, TimeStampedModel

from tests.contrib.claims.packages.shop import Named, rename


class Shop(Named, SoftDeletableModel, TimeStampedModel):
    tracker = FieldTracker()

    class Meta:
        base_manager_name = "available_objects"


def run(held):
    shop = Shop.objects.create(name="acme")
    rename(shop, "apex")
    assert shop.tracker.changed() == {}
    shop.delete()
    assert (Shop.available_objects.count(), held()) == (0, ["shop:apex"])
    shop.delete(soft=False)
    assert held() == []
    Shop.objects.create(name="hidden").delete()
