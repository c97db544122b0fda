"""Keeps django-tenants from cloning rows with names.

It copies a schema in SQL, so the registry would take a row and its clone for one. Deleting either
would then free the name of the other.
"""

from functools import wraps
from importlib import import_module
from typing import Any

from django.apps import apps
from django.db import connection

from namestore.contrib.django import _conditions as conditions
from namestore.contrib.django import _writes as writes
from namestore.contrib.django.fields import name_fields

_ADVICE = "Clone a schema without such rows, and save them in the new tenant with their own names."


def guard_clones() -> None:
    """Wraps the method that `TENANT_BASE_SCHEMA` and `clone_tenant` use. It sends no signal."""
    if not apps.is_installed("django_tenants"):
        return
    cloner = import_module("django_tenants.clone").CloneSchema
    original = cloner.clone_schema

    @wraps(original)
    def clone_schema(
        self: Any,
        base_schema_name: str,
        new_schema_name: str,
        clone_mode: str = "DATA",
        *args: Any,
        **kwargs: Any,
    ) -> Any:
        if clone_mode.upper() != "NODATA" and not writes.is_bypassed():
            _refuse_names_in(base_schema_name)
        return original(self, base_schema_name, new_schema_name, clone_mode, *args, **kwargs)

    cloner.clone_schema = clone_schema


def _refuse_names_in(schema: str) -> None:
    """It asks the default database, which is the one in which django-tenants clones."""
    quote = connection.ops.quote_name
    with connection.cursor() as cursor:
        for field in (field for model in apps.get_models() for field in name_fields(model)):
            table = f"{quote(schema)}.{quote(field.model._meta.db_table)}"
            cursor.execute("SELECT to_regclass(%s)", [table])
            if cursor.fetchone() != (None,):
                inside, values = conditions.as_sql(field, connection.alias)
                named = f"{quote(str(field.column))} <> '' AND ({inside})"
                cursor.execute(f"SELECT 1 FROM {table} WHERE {named} LIMIT 1", values)  # noqa: S608
                if cursor.fetchone():
                    raise writes.refusal(f"Cloning the schema {schema!r}", field, _ADVICE)
