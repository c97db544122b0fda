"""Django's system checks find mistakes in the settings and in the arguments of the fields."""

from __future__ import annotations

from typing import Any
from uuid import uuid4

import pytest
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, models
from django.db.migrations.autodetector import MigrationAutodetector
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState
from django.test import override_settings
from django.test.utils import isolate_apps

from namestore.contrib.django.fields import UniqueNameField, UniqueSlugField
from tests.applications.django_site.models import User

SETTINGS = {"ENDPOINTS": "127.0.0.1:1", "DATABASE": "eu"}


def test_a_correct_project_passes_and_needs_no_migration() -> None:
    assert checks.run_checks() == []
    loader = MigrationLoader(None)
    detector = MigrationAutodetector(
        loader.project_state(), ProjectState.from_apps(User._meta.apps)
    )
    assert detector.changes(loader.graph, trim_to_apps={"namestore"}) == {}


@pytest.mark.parametrize(
    ("given", "advice"),
    (
        (None, "needs ENDPOINTS and DATABASE"),
        ({"ENDPOINTS": "a:1"}, "needs ENDPOINTS and DATABASE"),
        (SETTINGS | {"TIMEOUTS": 1}, "unknown key 'TIMEOUTS'"),
        (SETTINGS | {"ENDPOINTS": "no-port"}, "no-port"),
        (SETTINGS | {"DATABASE": "e u"}, "use 1 to 64"),
        (SETTINGS | {"DATABASE": {"defualt": "eu"}}, "not in DATABASES"),
        (SETTINGS | {"DATABASE": {"default": "eu", "other": "eu"}}, "the same name"),
    ),
)
def test_invalid_settings_are_reported(given: Any, advice: str) -> None:
    with override_settings(NAMESTORE=given):
        (error,) = checks.run_checks()
    assert advice in error.msg


def test_a_save_to_an_unnamed_or_untested_database_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with override_settings(NAMESTORE=SETTINGS):
        with pytest.raises(ImproperlyConfigured, match="'other' has no name"):
            User(username="alice").save(using="other")
    monkeypatch.setattr(connections["default"], "vendor", "oracle")
    with pytest.raises(ImproperlyConfigured, match="oracle"):
        User(username="alice").save()


@pytest.mark.parametrize(
    ("arguments", "number"),
    (
        ({}, 0),
        ({"owner_field": "parent", "scope": "parent"}, 0),
        ({"namespace": "User"}, 3),
        ({"owner_field": "missing"}, 4),
        ({"scope": "missing"}, 4),
        ({"owner_field": "pk"}, 5),
        ({"scope": "plain"}, 5),
        ({"scope": "day"}, 5),
        ({"owner_field": "optional"}, 6),
        ({"scope": "forgetful"}, 7),
        ({"populate_from": "missing"}, 8),
        ({"max_length": 10}, 9),
    ),
)
def test_invalid_fields_are_reported(arguments: dict[str, Any], number: int) -> None:
    with isolate_apps("tests.applications.django_site"):

        class Plain(models.Model):
            class Meta:
                app_label = "django_site"

        class Parent(Plain):
            uid = models.UUIDField(default=uuid4)
            name = UniqueNameField(namespace="user", owner_field="uid", max_length=9)

            class Meta:
                app_label = "django_site"

        class Page(models.Model):
            uid = models.UUIDField(default=uuid4, unique=True)
            day = models.DateField(auto_now_add=True)
            optional = models.UUIDField(null=True, unique=True)
            plain = models.ForeignKey(Plain, models.CASCADE)
            parent = models.ForeignKey(Parent, models.PROTECT)
            forgetful = models.ForeignKey(Parent, models.SET_NULL, null=True)
            slug = UniqueSlugField(**{"namespace": "post", "owner_field": "uid"} | arguments)

            class Meta:
                app_label = "django_site"

        field = Page._meta.get_field("slug")
        assert [error.id for error in field.check()] == [f"namestore.E00{number}"][:number]
        assert field.clone().deconstruct()[1:] == field.deconstruct()[1:]
        if 4 <= number <= 7:
            with pytest.raises(ImproperlyConfigured):
                Page().save()
