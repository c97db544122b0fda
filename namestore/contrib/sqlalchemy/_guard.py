"""Refuses a statement that would change a unique column outside a flush."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import sqlalchemy as sa
from sqlalchemy.sql import visitors

from namestore.contrib.sqlalchemy._columns import Field, column_names, fields_named
from namestore.contrib.sqlalchemy._connection import KEY
from namestore.contrib.sqlalchemy._errors import InvalidRequest
from namestore.contrib.sqlalchemy._flushes import Work

# Spares most queries the search for writes inside them.
_WRITES = re.compile("INSERT|UPDATE|DELETE")


def refuse_bulk(
    connection: sa.Connection, _cursor: Any, sql: str, _values: Any, context: Any, _many: bool
) -> None:
    """Refuses a statement that would change a unique column outside a flush."""
    root = None if context.compiled is None else context.compiled.statement
    if root is None or not _WRITES.search(sql):
        return
    work: Work | None = connection.info.get(KEY)
    for statement, table, before in _written_tables(root):
        named = fields_named(table)
        declared = [own for own in named if table in {each.table for each in own.columns}]
        if work is not None and any(own.mapper.base_mapper is work.writing for own in declared):
            continue
        for own in declared or (own for own in named if _can_stand_for(table, own)):
            columns = "|".join(re.escape(column.name) for column in own.guarded)
            assignment = rf"(?i)(SET|,) {before}\W?({columns})\W?="
            if not statement.is_update or re.search(assignment, sql):
                raise InvalidRequest(
                    f"this statement would change {own.title} without the registry; use "
                    "session.add_all() and session.delete(), or assign to the attribute"
                )


def _written_tables(root: Any) -> Iterator[tuple[Any, Any, str]]:
    """Finds each INSERT, UPDATE and DELETE, also inside lambdas and CTEs.

    Yields:
        The statement, a table that it may write, and the pattern that precedes a column in SET.
    """

    def tables(clause: Any) -> set[Any]:
        return {each for each in visitors.iterate(clause) if isinstance(each, sa.TableClause)}

    for statement in visitors.iterate(root):
        if isinstance(statement, sa.UpdateBase):
            yield from ((statement, table, r"(\S+\.)?") for table in tables(statement.table))
        if isinstance(statement, sa.Update):  # MySQL can assign to any table in the statement
            columns: Any = (
                each for each in visitors.iterate(statement) if isinstance(each, sa.ColumnClause)
            )
            for joined in {each.table for each in columns if each.table is not None}:
                for table in tables(joined):
                    yield statement, table, rf"(\S+\.)?\W?{re.escape(joined.name)}\W?\."


def _can_stand_for(table: Any, own: Field) -> bool:
    """Returns True if a `table()` or another `Table` with the same name may be that of a field."""
    key = column_names(table.primary_key)
    mine = next(each for each in own.columns if each.table.name.lower() == table.name.lower())
    # Only a complete description, as from reflection, can show that the table is another one.
    is_alike = not key or (
        key == column_names(mine.table.primary_key) and mine.name in column_names(table.c)
    )
    return is_alike and (
        table.schema == mine.table.schema or None in (table.schema, mine.table.schema)
    )
