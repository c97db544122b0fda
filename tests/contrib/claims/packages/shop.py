"""What the Django applications have in common."""

from uuid import uuid4

from django.contrib.auth.models import AbstractUser
from django.db import models

from namestore.contrib.django.fields import UniqueNameField


class Named(models.Model):
    uid = models.UUIDField(default=uuid4, unique=True)
    name = UniqueNameField(namespace="shop", owner_field="uid", max_length=30)

    class Meta:
        abstract = True


class AbstractAccount(AbstractUser):
    uid = models.UUIDField(default=uuid4, unique=True)
    username = UniqueNameField(namespace="user", owner_field="uid", max_length=150)

    class Meta:
        abstract = True


def rename(shop: Named, name: str) -> None:
    shop.name = name
    shop.save()


def migrated(name: str) -> type[models.Model]:
    """Returns a model as a data migration gets it."""
    from django.db.migrations.loader import MigrationLoader

    return MigrationLoader(None).project_state().apps.get_model("packages", name)
