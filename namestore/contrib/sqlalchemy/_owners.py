"""Finds the owners that an erasure needs, before a deletion takes their rows."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from itertools import batched
from typing import Any, NamedTuple

import sqlalchemy as sa
from sqlalchemy import orm

from namestore.contrib._claims._catalogue import TableName
from namestore.contrib._claims._owners import KEYS_AT_ONCE, Use, as_owners
from namestore.contrib._claims._triggers import protected_owners
from namestore.contrib.sqlalchemy._cascades import Cascades, Reference, handled_by_flush
from namestore.contrib.sqlalchemy._columns import fields_in
from namestore.contrib.sqlalchemy._connection import Connection, fetch
from namestore.contrib.sqlalchemy._errors import InvalidRequest
from namestore.errors import ConfigError


class _OwnerColumn(NamedTuple):
    """A column that identifies the rows of a table. `value` selects it."""

    use: Use
    table: sa.Table
    value: sa.ColumnElement[Any]
    prefix: str = ""


class _Rows(NamedTuple):
    """The rows of a table in which some columns have one of some values.

    Attributes:
        handled: For instances, what `handled_by_flush` returns. Empty if the database deletes them.
    """

    connection: sa.Connection
    table: sa.Table
    columns: Sequence[Any]
    values: Iterable[tuple[Any, ...]]
    handled: Sequence[Reference] = ()

    def read(self, *selected: Any) -> Iterator[tuple[Any, ...]]:
        query = sa.select(*selected).select_from(self.table)
        for some in batched(self.values, KEYS_AT_ONCE, strict=False):
            yield from fetch(self.connection, query.where(sa.tuple_(*self.columns).in_(some)))


def owners_of(session: orm.Session, row: object, *more: object) -> list[str]:
    """Returns the registry's owners of a row, and then of the rows that its deletion takes.

    Call it before the deletion, and erase these owners afterwards. It flushes the session, and
    otherwise only reads the database. With asyncio, call `await session.run_sync(owners_of, user)`.

    It includes rows that have no name now, and columns that `protect` guards, with their prefixes.
    It also includes a deleted row's key that is the scope of names, if it is a UUID or has a
    prefix. It leaves out an owner that is a foreign key to a row that stays.

    It follows relationships with the cascade `delete`, and foreign keys with `ON DELETE CASCADE`.
    If a `ForeignKey` or a relationship with `passive_deletes` does not declare that, it asks the
    database. It cannot see rows that are deleted by your own code, by an event's listener, by a
    trigger, or through a foreign key that the models do not know. Pass those as `more`.

    Args:
        session: The session of the rows.
        row: An instance, such as a user.
        *more: Further instances that you delete with it.

    Raises:
        InvalidRequest: An instance is not in the session, or is deleted already.
        ConfigError: The session is an `AsyncSession`.
    """
    if hasattr(session, "run_sync"):
        raise ConfigError("with an AsyncSession, call await session.run_sync(owners_of, row)")
    session.flush()
    states: list[Any] = [sa.inspect(each) for each in (row, *more)]
    for state in states:
        if not state.persistent:
            raise InvalidRequest(
                f"this {state.class_.__name__} has no row in the session; load it, and call "
                "owners_of before you delete it"
            )
    cascades = (each.mapper.cascade_iterator("delete", each) for each in states)
    instances = [row, *more, *(found[0] for cascade in cascades for found in cascade)]

    mappers = {mapper for each in states for mapper in each.mapper.registry.mappers}
    deleted = _with_database_cascades(_rows_of(instances), mappers)

    columns_in = cache(_owner_columns)
    owners: list[str] = []
    for group in (_rows_of([row]), deleted):
        pairs = [
            (column, rows)
            for rows in group
            for column in columns_in(rows.connection, rows.table.metadata)
            if column.table is rows.table
        ]
        for column, rows in sorted(pairs, key=lambda pair: pair[0].use):
            values = (value for (value,) in rows.read(column.value))
            owners += as_owners(values, column.use, column.prefix)
    return list(dict.fromkeys(owners))


def _rows_of(instances: Iterable[object]) -> list[_Rows]:
    """Returns the rows of some instances. With joined inheritance, an instance has several."""
    groups = defaultdict(list)
    for instance in instances:
        state: Any = sa.inspect(instance)
        groups[_connection_of(state), state.mapper].append(instance)
    found = []
    for (connection, mapper), group in groups.items():
        for table in mapper.tables:
            key = list(table.primary_key or mapper.primary_key)
            attributes = [mapper.get_property_by_column(each).key for each in key]
            values = [tuple(getattr(each, name) for name in attributes) for each in group]
            found.append(_Rows(connection, table, key, values, handled_by_flush(mapper)))
    return found


def _connection_of(state: Any) -> Any:
    """Returns the connection on which a flush would delete an instance."""
    if choose_shard := state.session.connection_callable:
        return choose_shard(state.mapper, state.obj())
    return state.session.connection(bind_arguments={"mapper": state.mapper})


def _with_database_cascades(given: Iterable[_Rows], mappers: set[orm.Mapper[Any]]) -> list[_Rows]:
    """Adds the rows that `ON DELETE CASCADE` deletes. `passive_deletes` does not load them."""
    found = list(given)
    cascades_in = cache(lambda connection: Cascades(connection, mappers))
    followed: defaultdict[object, set[tuple[Any, ...]]] = defaultdict(set)  # rows can form a cycle
    for rows in found:  # the list grows as the search goes down
        for reference in cascades_in(rows.connection).to(rows.table, rows.handled):
            known = followed[rows.connection, reference]
            if new := set(rows.read(*reference.parents)) - known:
                known |= new
                table = reference.children[0].table
                found.append(_Rows(rows.connection, table, reference.children, new))
    return found


def _owner_columns(connection: sa.Connection, metadata: sa.MetaData) -> list[_OwnerColumn]:
    """Returns the columns of all tables that fields or triggers use as owners or scopes."""
    protected = protected_owners(Connection(connection))
    found = []
    for table in metadata.tables.values():
        for field in fields_in(table).values():
            for use, column in _identifying(*field.columns[1:]):
                found.append(_OwnerColumn(use, column.table, column))

        # Triggers read the text of a column. The model may convert its values, or lack it.
        by_name = {each.name: each for each in table.columns}
        name = TableName(connection.schema_for_object(table) or "", table.name)
        for owner, owner_prefix, scope, scope_prefix in protected.get(name, ()):
            if owner not in by_name:
                found.append(_OwnerColumn(Use.OWNER, table, _as_text(owner), owner_prefix))
            for use, column in _identifying(by_name.get(owner), by_name.get(scope)):
                prefix = scope_prefix if use is Use.REFERRED_SCOPE else owner_prefix
                found.append(_OwnerColumn(use, column.table, _as_text(column.name), prefix))
    return found


def _identifying(owner: Any, scope: Any = None) -> Iterator[tuple[Use, Any]]:
    """Yields the columns that identify a row, given a name's columns for its owner and scope."""
    if owner is not None:
        target = _final_target(owner)
        yield Use.OWNER if target is owner else Use.REFERRED_OWNER, target
    if scope is not None and (target := _final_target(scope)) is not scope:
        yield Use.REFERRED_SCOPE, target


def _final_target(column: Any) -> Any:
    """Follows foreign keys to the column whose value they repeat. Any other column is its own."""
    seen = {column}
    while targets := {key.column for key in column.foreign_keys} - seen:
        column = min(targets, key=str)
        seen.add(column)
    return column


def _as_text(name: str) -> sa.ColumnElement[str]:
    return sa.func.concat(sa.column(name), type_=sa.Text)
