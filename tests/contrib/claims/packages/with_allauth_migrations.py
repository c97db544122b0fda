"""A migration of django-allauth updates the users' addresses to lower case."""

import pytest
from django.core.management import call_command
from django.db import NotSupportedError

from namestore.contrib.django.fields import UniqueEmailField
from tests.contrib.claims.packages.shop import AbstractAccount


class User(AbstractAccount):
    email = UniqueEmailField(namespace="email", owner_field="uid")


def run(held):
    def migrate_again():
        call_command("migrate", "account", "0005", verbosity=0)
        call_command("migrate", verbosity=0)

    user = User.objects.create(username="ann", email="ann@example.org")
    migrate_again()
    user.email = "Ann@example.org"
    user.save()
    with pytest.raises(NotSupportedError):
        migrate_again()
    assert held() == ["email:Ann@example.org", "user:ann"]
