"""Columns that `namestore-cli protect` guards; see `namestore.contrib._claims._triggers`.

The triggers claim their names, so nothing here does. An ordinary field, such as one of `auth.User`,
gets a stand-in for checks, look-ups and errors.
"""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import FieldDoesNotExist, ImproperlyConfigured
from django.core.signals import setting_changed
from django.db import DatabaseError, connections, models, router
from django.db.backends.signals import connection_created
from django.dispatch import receiver

from namestore.api.names import NAMESPACE
from namestore.contrib._claims._options import current_options
from namestore.contrib._claims._triggers import claimed_as, comment_for, failure_in
from namestore.contrib.django._connections import ClaimingConnection, database_names
from namestore.contrib.django.fields import FieldValues, UniqueNameField, name_fields
from namestore.errors import ConfigError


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

    def _owner(self, row: FieldValues, using: str) -> str:
        return "" if row.owner is None else f"{self.owner_prefix(using)}{row.owner}"


def stand_ins(model: type[models.Model]) -> list[StandIn]:
    """Returns one for each protected field of a model, also for an inherited one."""
    return [each for each in all_stand_ins() if issubclass(model, each.model)]


def check_settings(**_: Any) -> list[checks.CheckMessage]:
    """The system check of `settings.NAMESTORE["PROTECTED"]`."""
    try:
        all_stand_ins()
    except ImproperlyConfigured as error:
        return [checks.Error(str(error), id="namestore.E001")]
    return []


def check_triggers(databases: Sequence[str] | None = None, **_: Any) -> list[checks.CheckMessage]:
    """The check of `check --deploy --database`: each protected column has its triggers there."""
    try:
        labels = database_names()
        fields: list[UniqueNameField] = [*all_stand_ins()]
    except ImproperlyConfigured:  # `check_settings` reports it
        return []
    for model in apps.get_models():
        fields += [each for each in name_fields(model) if each.protected and each not in fields]
    found: list[checks.CheckMessage] = []
    for alias in databases or ():
        if alias not in labels:  # a read replica, or a database without names
            continue
        for field in fields:
            has_table = router.allow_migrate_model(alias, field.model)
            if has_table and (problem := _problem(field, alias, labels[alias])):
                found.append(problem)
    return found


def _problem(field: UniqueNameField, alias: str, label: str) -> checks.Error | None:
    """Returns why the triggers in a database do not claim the names of a field, if they do not."""
    subject = f"{field} is not protected in the database {alias!r}"
    try:
        if not isinstance(field, StandIn):
            field.is_protected(alias)  # it raises, and knows all the options that the field needs
            return None
        claimed = claimed_as(ClaimingConnection(alias), field.described(alias))
    except (ConfigError, ImproperlyConfigured) as error:
        return checks.Error(f"{subject}: {error}", id="namestore.E015")
    if claimed is None:
        column = f"{field.model._meta.db_table}.{field.column}"
        options = f"--namespace {field.namespace} --database {label}"
        hint = f"Run namestore-cli protect for {column}, with {options}."
        return checks.Error(f"{subject}: it has no working triggers.", hint, id="namestore.E015")
    if claimed != (label, field.namespace):
        text = f"{subject}: its triggers use the label {claimed[0]} and the namespace {claimed[1]}."
        return checks.Error(text, "Make the settings and the triggers agree.", id="namestore.E015")
    return None


def watch_statements() -> None:
    """Makes all statements pass options to the triggers, and translates their errors."""
    connection_created.connect(_watch)
    for connection in connections.all(initialized_only=True):
        _watch(connection)


@cache
def all_stand_ins() -> list[StandIn]:
    """Returns one for each field in `settings.NAMESTORE["PROTECTED"]`."""
    given = getattr(settings, "NAMESTORE", None)
    fields = given.get("PROTECTED", {}) if isinstance(given, Mapping) else {}
    del given  # it can have the token, and Django's report of an error shows local variables
    where = 'settings.NAMESTORE["PROTECTED"]'
    if not isinstance(fields, Mapping):
        raise ImproperlyConfigured(f'{where} must be a dict like {{"auth.User.username": "user"}}')
    found = []
    for path, namespace in fields.items():
        model_path, _, name = str(path).rpartition(".")
        try:
            field = apps.get_model(model_path)._meta.get_field(name)
        except LookupError, ValueError, FieldDoesNotExist:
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
        all_stand_ins.cache_clear()


def _watch(connection: Any, **_: Any) -> None:
    if connection.vendor == "postgresql" and _execute not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _execute)  # `execute_wrapper` removes the last one


def _execute(execute: Any, sql: Any, *arguments: Any) -> Any:
    if isinstance(sql, str):
        sql = comment_for(current_options()) + sql
    try:
        return execute(sql, *arguments)
    except DatabaseError as error:
        if failure := failure_in(error):
            known = [model for each in apps.all_models.values() for model in each.values()]
            named = (field for model in known for field in name_fields(model))
            for field in (*named, *(() if check_settings() else all_stand_ins())):
                if failure.concerns(*field.source[2:]):
                    raise field.translated(failure) from error
        raise
