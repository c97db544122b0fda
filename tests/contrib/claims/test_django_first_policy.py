"""A namespace has names, but has never had the policy of the settings."""

from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest
from django.conf import settings
from django.db.models.signals import post_migrate
from django.test import override_settings

from namestore import PRESETS
from namestore.contrib.django import client
from namestore.errors import ConfigError, NameRefused
from tests.contrib.claims import django_site
from tests.contrib.claims.django_site.models import User
from tests.contrib.claims.test_django import command
from tests.contrib.claims.test_forgotten_steps import (  # noqa: F401  (fixtures)
    Connect,
    django_database,
    use_token,
)

pytestmark = [pytest.mark.slow, pytest.mark.full]


@pytest.fixture
def connect(use_token: Connect) -> Connect:  # noqa: F811
    return use_token


def seed(*usernames: str) -> None:
    """Creates users inside `migrate`."""

    def create(**_: Any) -> None:
        for username in usernames:
            User.objects.get_or_create(username=username)

    post_migrate.connect(create)
    try:
        assert "exit" not in command("migrate", "--skip-checks")
    finally:
        post_migrate.disconnect(create)


def test_an_application_takes_no_new_name_until_the_operator_applies_the_policy(
    connect: Connect, database_url: str
) -> None:
    django_site.connect("default", database_url)
    django_site.create_tables("default")
    operator = connect("operator")
    connect("application")
    seed("admin", "guest")
    with pytest.raises(ConfigError, match="namestore_policies"):
        User.objects.create(username="alice")
    guest = User.objects.get(username="guest")
    guest.save()
    guest.delete()
    assert [each.name for each in operator.list()] == ["user:admin"]

    operator.put_namespace("user", PRESETS["username"])
    User.objects.create(username="alice")  # without a restart
    with pytest.raises(NameRefused):
        User.objects.create(username="Alice")


def test_a_token_with_the_right_applies_the_policy_and_asks_no_more(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = connect("operator")
    seed("admin")
    assert names.get_namespace("user").policy is None
    User.objects.create(username="alice")
    assert names.get_namespace("user").policy == PRESETS["username"]

    monkeypatch.setattr(names, "get_namespace", ask := Mock(wraps=names.get_namespace))
    with pytest.raises(NameRefused):
        User.objects.create(username="Alice")
    assert ask.call_count == 0


def test_conflicts_are_searched_once_and_can_be_renamed(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = connect("operator")
    seed("alice", "Alice")
    monkeypatch.setattr(names, "put_namespace", put := Mock(wraps=names.put_namespace))
    for _ in range(3):
        with pytest.raises(ConfigError, match="while you rename"):
            User.objects.create(username="ALICE")
    assert put.call_count == 1
    assert "conflicts with" in command("namestore_policies")

    with override_settings(NAMESTORE=settings.NAMESTORE | {"POLICIES": {}}), client():
        second = User.objects.get(username="Alice")
        second.username = "alice2"
        second.save()
    with client():
        assert "exit" not in command("namestore_policies")
        User.objects.create(username="carol")


def test_a_pending_policy_lets_a_save_pass_but_may_be_abandoned(
    connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = connect("application")
    pending = replace(names.get_namespace("user"), pending_version=1)
    with monkeypatch.context() as patch:  # a real policy is pending too briefly
        patch.setattr(names, "get_namespace", lambda _: pending)
        User.objects.create(username="alice")
    with pytest.raises(ConfigError, match="namestore_policies"):
        User.objects.create(username="Alice")
