"""Refuses a version of Django whose private parts differ from those that this app replaces.

A private part that is only read raises `AttributeError` once it is gone. A replacement would just
never run, or misread its arguments.
"""

from collections.abc import Iterator
from inspect import signature, unwrap

import django
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS
from django.db.models import Model
from django.db.models.sql import DeleteQuery, InsertQuery, UpdateQuery

from namestore.contrib.django import _guards as guards

_SAVE_TABLE = ["self", "raw", "cls", "force_insert", "force_update", "using", "update_fields"]


def require_known_django(model: type[Model]) -> None:
    """Raises `ImproperlyConfigured` unless namestore sees all writes. It tries a model."""
    for part in _changed_parts(model):
        raise ImproperlyConfigured(
            f"namestore cannot protect names on Django {django.__version__}, because {part} has "
            "changed; upgrade namestore, or use the earlier Django"
        )


def _changed_parts(model: type[Model]) -> Iterator[str]:
    save_table = getattr(Model, "_save_table", None)
    if save_table is None or list(signature(save_table).parameters) != _SAVE_TABLE:
        yield "Model._save_table"
    for kind in (InsertQuery, UpdateQuery, DeleteQuery):
        compiler = kind(model).get_compiler(DEFAULT_DB_ALIAS)  # it connects to nothing
        if not (hasattr(compiler, guards.SEEN) and _executes_as_sql(type(compiler))):
            yield f"the compiler of {kind.__name__}"


def _executes_as_sql(compiler: type) -> bool:
    """Returns True if `execute_sql` gets its statement from `as_sql`, which `guards` wraps."""
    methods = (vars(each).get("execute_sql") for each in compiler.__mro__)
    return any("as_sql" in unwrap(each).__code__.co_names for each in methods if each)
