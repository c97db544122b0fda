"""The steps of a site with Django."""

import os
from uuid import UUID, uuid4

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models, transaction

from namestore.contrib.django.fields import UniqueNameField

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "eu.db"}},
    INSTALLED_APPS=["namestore.contrib.django"],
    NAMESTORE={"ENDPOINTS": None, "DATABASE": "eu", "TIMEOUT": 60},
)
django.setup()


class User(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    name = UniqueNameField(namespace="user", max_length=30)

    class Meta:
        app_label = "field_sites"
        db_table = "users"


def migrate() -> None:
    """Also fails if a model of namestore has a change that no migration makes."""
    call_command("migrate", verbosity=0)
    call_command("makemigrations", "namestore", check_changes=True, dry_run=True, verbosity=0)
    if "users" not in connection.introspection.table_names():
        with connection.schema_editor() as editor:
            editor.create_model(User)


def sign_up() -> None:
    User.objects.create(id=UUID(int=1), name="ann")
    User.objects.create(id=UUID(int=2), name="bob")


def crash() -> None:
    with transaction.atomic():
        User.objects.create(id=UUID(int=3), name="carl")
        connection.connection.commit()  # Django does not know, so nothing settles the claim
        connection.connection.execute("BEGIN")
        User.objects.create(id=UUID(int=4), name="dora")
        os._exit(0)


def sweep() -> None:
    call_command("namestore_sweep")


def change() -> None:
    ann = User.objects.get(name="ann")
    ann.name = "anna"
    ann.save()
    User.objects.get(name="bob").delete()
