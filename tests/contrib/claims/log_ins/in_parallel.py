"""Tests for two workers of Django's runner. A row is saved in `post_migrate`, before they start."""

from typing import Any

from django.apps import apps
from django.db.models.signals import post_migrate
from django.test import TestCase

from namestore.errors import NameRefused
from tests.contrib.claims.log_ins.models import User


def create_robot(**_: Any) -> None:
    User.objects.get_or_create(email="robot@example.org", handle="robot")


post_migrate.connect(create_robot, sender=apps.get_app_config("log_ins"))


class First(TestCase):
    def test_a_worker_has_its_own_copy_of_the_registry(self) -> None:
        User.objects.create(email="ann@example.org", handle="annie")
        with self.assertRaises(NameRefused):  # noqa: PT027  # Django's runner
            User.objects.create(email="bob@example.org", handle="ROBOT")


class Second(First):
    pass
