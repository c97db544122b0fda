"""Reads the names of all rows, to compare them with the registry."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Any

import sqlalchemy as sa

from namestore.claims import Claims
from namestore.claims._rows import label_of, spelled
from namestore.claims._schemas import reading, schemas_with
from namestore.client.values import several
from namestore.contrib.sqlalchemy._columns import Field, fields_in
from namestore.contrib.sqlalchemy._connection import KEY, Connection
from namestore.reconcile import Report

# A label, its owner and its database, for `reconcile`.
Row = tuple[str, str, str | None]


def comparisons(
    compare: Callable[..., Report], claims: Claims, metadata: sa.MetaData, read: Callable[..., Any]
) -> Iterator[tuple[str, Callable[[], Report]]]:
    """Yields each namespace, and the call that compares it with the rows of its fields."""
    found: dict[str, list[Field]] = {}
    for table in metadata.tables.values():
        for own in fields_in(table).values():
            found.setdefault(own.options.namespace, []).append(own)
    for space, fields in found.items():
        yield space, partial(compare, space, partial(read, fields), databases=[claims.database])


def _schemas_of(connection: sa.Connection, own: Field, skipped: Collection[str]) -> dict[Any, bool]:
    """Returns the schemas in which to read a field's table, like `schemas_with`."""
    table, default = own.columns[0].table, connection.dialect.default_schema_name
    others = {  # the schemas of the application's other tables with this name
        each.schema or default
        for each in table.metadata.tables.values()
        if each.name == table.name and each is not table
    }
    if table.schema in others:  # it is the shared table, and that without a schema is the tenants'
        return {} if table.schema in skipped else {table.schema: True}
    columns = [each.name for each in own.guarded if each.table is table]
    schemas: dict[Any, bool] = schemas_with(
        Connection(connection), table.name, columns, skipped, has_namesake=bool(others)
    )
    if not any(schemas.values()):  # the query then reports the missing table
        schemas[connection.schema_for_object(table)] = True
    return {each: schemas[each] for each in schemas if each not in {*others, *skipped}}


def read_rows(
    connection: sa.Connection, fields: Sequence[Field], skipped: Collection[str]
) -> list[Row]:
    """Reads the names in all schemas. No filter of the ORM applies to these queries."""
    rows: list[Row] = []
    given, skipped = connection.get_execution_options(), several(skipped, "skip_schemas")
    for own in fields:
        table = own.columns[0].table
        for schema, is_own in _schemas_of(connection, own, skipped).items():
            translated = {**(given.get("schema_translate_map") or {}), table.schema: schema}
            found = connection.execute(
                own.select_named(), execution_options={"schema_translate_map": translated}
            )
            database = given[KEY].database if is_own else None
            with reading(schema, table.name):
                rows += [
                    (label_of(value, scope), spelled(owner), database)
                    for value, owner, *scope in found
                    if value
                ]
    return rows
