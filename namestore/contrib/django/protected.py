"""Ordinary fields whose columns `namestore-cli protect` guards, such as those of `auth.User`.

The triggers claim their names, so nothing here does. It translates the triggers' errors, and gives
checks and look-ups a stand-in for the field.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache, wraps
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import FieldDoesNotExist, ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import DatabaseError, models
from django.dispatch import receiver

from namestore.client.values import CheckResult
from namestore.contrib.django.connections import database_names
from namestore.contrib.django.errors import NameRefused, RegistryUnavailable
from namestore.contrib.django.fields import Row, UniqueNameField
from namestore.contrib.django.refusals import message_for
from namestore.core.names import NAMESPACE
from namestore.rpc.refusals import Refusal

_REFUSALS = {"23505": Refusal.TAKEN, "23514": Refusal.INVALID_BY_POLICY}


class StandIn(UniqueNameField):
    """Describes a protected field, but is no part of its model. Its owner is the primary key."""

    def __init__(self, field: Any, namespace: str) -> None:
        super().__init__(namespace=namespace, max_length=field.max_length, db_column=field.column)
        self.set_attributes_from_name(field.name)
        self.model, self.validators = field.model, field.validators

    def owner_prefix(self, using: str) -> str:
        """Returns what `protect` puts before an owner by default. Replicas have no such name."""
        meta, names = self.model._meta, database_names()
        if isinstance(meta.pk, models.UUIDField):
            return ""
        return f"{names.get(using) or next(iter(names.values()))}.{meta.db_table}."

    def _owner(self, row: Row, using: str) -> str:
        return "" if row.owner is None else f"{self.owner_prefix(using)}{row.owner}"


def stand_ins(model: type[models.Model]) -> list[StandIn]:
    """Returns one for each protected field of a model, also for an inherited one."""
    return [each for each in _all() if issubclass(model, each.model)]


def check_settings(**_: Any) -> list[checks.CheckMessage]:
    """The system check of `settings.NAMESTORE["PROTECTED"]`."""
    try:
        _all()
    except ImproperlyConfigured as error:
        return [checks.Error(str(error), id="namestore.E001")]
    return []


def translate_errors() -> None:
    """Makes `save()` raise `NameRefused` and `RegistryUnavailable` for the protected fields."""
    for model in () if check_settings() else {each.model for each in _all()}:
        model.save_base = _translating(model.save_base)  # type: ignore[method-assign]


@cache
def _all() -> list[StandIn]:
    given = getattr(settings, "NAMESTORE", None)
    fields = given.get("PROTECTED", {}) if isinstance(given, Mapping) else {}
    where = 'settings.NAMESTORE["PROTECTED"]'
    if not isinstance(fields, Mapping):
        raise ImproperlyConfigured(f'{where} must be a dict like {{"auth.User.username": "user"}}')
    found = []
    for path, namespace in fields.items():
        label, _, name = str(path).rpartition(".")
        try:
            field = apps.get_model(label)._meta.get_field(name)
        except (LookupError, ValueError, FieldDoesNotExist):
            field = None
        if not isinstance(field, models.CharField) or isinstance(field, UniqueNameField):
            raise ImproperlyConfigured(
                f"{where}: {path!r} must be an ordinary CharField, such as 'auth.User.username'"
            )
        if not NAMESPACE.fullmatch(str(namespace)):
            raise ImproperlyConfigured(f"{where}: {namespace!r} is not a namespace, such as 'user'")
        found.append(StandIn(field, namespace))
    return found


@receiver(setting_changed)
def _forget_settings(setting: str, **_: Any) -> None:
    if setting == "NAMESTORE":
        _all.cache_clear()


def _translating(save_base: Any) -> Any:
    @wraps(save_base)
    def save(self: models.Model, *args: Any, **kwargs: Any) -> Any:
        try:
            return save_base(self, *args, **kwargs)
        except DatabaseError as error:
            found = getattr(error.__cause__, "diag", None)
            for field in stand_ins(type(self)) if found else ():
                if translated := _translated(found, field):
                    raise translated from error
            raise

    return save


def _translated(found: Any, field: StandIn) -> NameRefused | RegistryUnavailable | None:
    """Returns the error for the diagnostics of a trigger. An index's error names no column."""
    if found.sqlstate == "58000" and "namestore" in found.message_primary:
        return RegistryUnavailable(found.message_primary, field=field.name)
    place = field.model._meta.db_table, field.column
    if found.sqlstate not in _REFUSALS or (found.table_name, found.column_name) != place:
        return None
    hint = found.message_hint
    if refusal := next((each for each in Refusal if each.message == hint), None):
        hint = message_for(CheckResult("", None, refusal, hint))  # in the active language
    return NameRefused(hint, refusal or _REFUSALS[found.sqlstate], field=field.name)
