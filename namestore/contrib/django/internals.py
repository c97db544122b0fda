"""Refuses a version of Django whose private parts differ from those that this app replaces.

A private part that is only read raises `AttributeError` once it is gone. A replacement would just
never run, or misread its arguments.
"""

from __future__ import annotations

from contextvars import Context
from copy import copy
from inspect import signature
from typing import Any

import django
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS
from django.db.models import Model
from django.db.models.sql import UpdateQuery

from namestore.contrib.django import writes
from namestore.contrib.django.errors import InvalidRequest

_SAVE_TABLE = ["self", "raw", "cls", "force_insert", "force_update", "using", "update_fields"]


def require_known_django(model: type[Model]) -> None:
    """Raises `ImproperlyConfigured` unless `writes` sees saves and updates. It tries a model."""
    save_table = getattr(Model, "_save_table", None)
    if save_table is None or list(signature(save_table).parameters) != _SAVE_TABLE:
        changed = "Model._save_table"
    elif not Context().run(_refuses_updates, model):  # outside any `bypass()`
        changed = "Field.get_placeholder"
    else:
        return
    raise ImproperlyConfigured(
        f"namestore cannot protect names on Django {django.__version__}, because {changed} has "
        "changed; upgrade namestore, or use the earlier Django"
    )


def _refuses_updates(model: type[Model]) -> bool:
    """Compiles an UPDATE of a guarded copy of a column. It connects to nothing."""
    column = copy(model._meta.pk)
    writes.guard(column, is_name=True)
    query: Any = UpdateQuery(model)
    query.add_update_fields([(column, model, None)])
    try:
        query.get_compiler(DEFAULT_DB_ALIAS).as_sql()
    except InvalidRequest:
        return True
    return False
