"""The application of `scenarios.py` with Django."""

from collections.abc import Callable, Sequence
from io import StringIO
from uuid import UUID

from django.core.management import call_command
from django.db import transaction
from django.test import override_settings

from namestore.contrib.django import name_options
from tests.contrib.claims import django_site
from tests.contrib.claims.django_site.models import Person, User
from tests.contrib.claims.scenarios import BUSY_SECONDS, TIMEOUT_SECONDS, Settings, Step


class Users:
    def __init__(self, settings: Settings) -> None:
        django_site.connect("default", settings.url, timeout=BUSY_SECONDS)
        given = {"ENDPOINTS": settings.endpoints, "DATABASE": settings.database}
        self._given = given | {"TIMEOUT": TIMEOUT_SECONDS}
        override_settings(NAMESTORE=self._given).enable()

    def create_tables(self) -> None:
        django_site.create_tables("default")

    def save(self, user: UUID, name: str | None, before_commit: Callable[[], None]) -> None:
        row = User.objects.filter(uid=user).first() or User(uid=user)
        with transaction.atomic():
            if name is None:
                row.delete()
            else:
                row.username = name
                row.save()
            before_commit()

    def move(self, user: UUID, target: Settings, before_commit: Callable[[], None]) -> None:
        django_site.connect("other", target.url, timeout=TIMEOUT_SECONDS)
        names = {"default": self._given["DATABASE"], "other": target.database}
        override_settings(NAMESTORE=self._given | {"DATABASE": names}).enable()
        with transaction.atomic():
            original = User.objects.select_for_update().get(uid=user)
            with transaction.atomic("other"), name_options(from_database=names["default"]):
                User.objects.using("other").create(uid=user, username=original.username)
                before_commit()
            original.delete()
            before_commit()

    def sweep(self) -> None:
        call_command("namestore_sweep", stdout=StringIO())

    def rows(self) -> dict[UUID, str]:
        return dict(User.objects.values_list("uid", "username"))


class People(Users):
    """The application of `test_account_faults.py`."""

    def write(self, steps: Sequence[Step], after_write: Callable[[], None]) -> None:
        with transaction.atomic():
            for user, values, options in steps:
                row = Person.objects.filter(id=user).first() or Person(id=user)
                vars(row).update(values or {})
                with name_options(**options):
                    (row.save if values else row.delete)()
                after_write()

    def rows(self) -> dict[UUID, str]:
        return dict(Person.objects.filter(is_active=True).values_list("id", "username"))
