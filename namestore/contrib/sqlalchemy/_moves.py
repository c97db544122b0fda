"""Moves a row and its names to another database; see `namestore.claims._moves`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Generic, TypeVar

import sqlalchemy as sa
from sqlalchemy import orm

from namestore.claims import Wanted, lock_sqlite
from namestore.claims import _moves as moves
from namestore.claims._catalogue import TableName
from namestore.claims._columns import claim_columns
from namestore.claims._dependents import Deletion, Key
from namestore.client.values import several
from namestore.contrib.sqlalchemy._columns import (
    Field,
    fields_named,
    fields_of,
    is_automatic,
    is_unique,
)
from namestore.contrib.sqlalchemy._connection import KEY, Connection
from namestore.contrib.sqlalchemy._errors import InvalidRequest
from namestore.contrib.sqlalchemy._flushes import Writer, begin, renaming

T = TypeVar("T")
Copy = Callable[[T, orm.Session], object]


def move(
    source: sa.Engine,
    target: sa.Engine,
    kind: type[T],
    owner: Any,
    copy: Copy[T] | None,
    drop: Collection[str],
) -> T:
    mapper: Any = sa.inspect(kind)
    own = next((each for each in fields_of(mapper) if is_unique(each.columns[1])), None)
    if own is None:
        raise InvalidRequest(
            f"{kind.__name__} has no name with a unique owner; move such a row in the copy "
            "function of the row that it belongs to"
        )
    here, there = _Place(source, kind, own, owner), _Place(target, kind, own, owner)
    write = None if copy is None else partial(there.run, copy)
    return moves.move(here, there, write, several(drop, "drop"))


class _Place(Generic[T]):
    """A `namestore.claims._moves.Place`."""

    def __init__(self, engine: sa.Engine, kind: type[T], own: Field, owner: Any) -> None:
        self.database: str = engine.get_execution_options()[KEY].database
        self.session = orm.Session(engine, expire_on_commit=False)
        self._kind, self._own, self._owner = kind, own, owner

    @property
    def reader(self) -> Connection:
        return Connection(self.session.connection())

    def has_names(self, table: str) -> bool:
        return bool(fields_named(sa.table(table)))

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with self.session, self.session.begin():
            yield

    def lock(self, *, wait: bool) -> T | None:
        self.session.flush()
        connection, own = self.session.connection(), self._own
        lock_sqlite(Connection(connection))
        query = own.select().with_only_columns(*own.mapper.primary_key)
        query = query.where(own.columns[1] == self._owner).with_for_update(nowait=not wait)
        key = connection.execute(query).first()
        return self.session.get(self._kind, tuple(key), populate_existing=True) if key else None

    def names(self, row: T, without: Collection[str] = ()) -> set[tuple[str, str]]:
        connection = self.session.connection()
        return {
            held
            for each in _cascade(row)
            for own in fields_of(each.mapper)
            if own.columns[0].table.name not in without
            if (held := own.holding(own.stored(connection, each.identity, lock=True)))
        }

    def deletion(self, row: T) -> Deletion:
        states = _cascade(row)
        found = Deletion(own=self._keys(states[0]))
        for state in states:
            found.deleted += self._keys(state)
            for link in (each for each in state.mapper.relationships if not each.viewonly):
                if link.secondary is not None:
                    found.deleted += self._links(state, link)
                elif link.direction is orm.ONETOMANY and not link.cascade.delete:
                    found.detached += self._detached(state, link)
        return found

    def _keys(self, state: Any) -> list[Key]:
        """Returns the primary key of an object in each of its tables."""
        mapper = state.mapper
        return [
            self._key(state, [(each, each) for each in table.primary_key or mapper.primary_key])
            for table in mapper.tables
        ]

    def _links(self, state: Any, link: Any) -> list[Key]:
        """Returns an object's rows in the table between the two sides of a relationship."""
        return [self._key(state, link.synchronize_pairs)] if link.synchronize_pairs else []

    def _detached(self, state: Any, link: Any) -> list[Key]:
        """Returns the rows whose reference the session would set to NULL, if they allow that."""
        is_nullable = all(column.nullable for _, column in link.synchronize_pairs)
        return self._links(state, link) if is_nullable and link.passive_deletes != "all" else []

    def _key(self, state: Any, pairs: Any) -> Key:
        """Each pair has a column of the object, and a column of the wanted rows with its value."""
        connection, table, values = self.session.connection(), pairs[0][1].table, []
        for own, _ in pairs:
            value = getattr(state.obj(), state.mapper.get_property_by_column(own).key)
            convert = own.type.dialect_impl(connection.dialect).bind_processor(connection.dialect)
            values.append(convert(value) if convert else value)
        name = TableName(connection.schema_for_object(table) or "", table.name)
        return Key(name, tuple(other.name for _, other in pairs), tuple(values))

    def run(self, copy: Copy[T], original: T) -> None:
        """Calls `copy`. `Session.merge` must not update a row that has a moving row's number."""
        numbered = {
            each.key
            for each in _cascade(original)
            if each.mapper.base_mapper.local_table.autoincrement_column is not None
        }

        @sa.event.listens_for(self.session, "pending_to_persistent")
        def inserted(_: orm.Session, row: Any) -> None:
            numbered.discard(sa.inspect(row).key)

        @sa.event.listens_for(self.session, "before_flush")
        def refuse(session: orm.Session, *_: Any) -> None:
            for row in session.dirty:
                state = sa.inspect(row)
                if state.key in numbered and session.is_modified(row, include_collections=False):
                    table = state.mapper.base_mapper.local_table.name
                    raise InvalidRequest(moves.overwriting(table, state.identity[0], self.database))

        copy(original, self.session)

    def insert(self, row: T) -> None:
        _copy_columns(row, self.session)

    def claim(self, row: T, owner: str, name: str, old: str | None) -> None:
        connection = self.session.connection()
        begin(self._own, connection, row, None)
        change = renaming(self._own, connection, Wanted(owner, old, [name]))
        claim_columns(Writer(connection, row), [change._replace(is_protected=False)])

    def delete(self, row: T) -> None:
        self.session.delete(row)


def _cascade(row: Any) -> list[Any]:
    """Returns the state of an object, and those of the objects that are deleted with it."""
    state = sa.inspect(row)
    return [state, *(each for _, _, each, _ in state.mapper.cascade_iterator("delete", state))]


def _copy_columns(row: Any, session: orm.Session) -> None:
    """Adds a copy of a row, unless that would refer to the wrong rows."""
    mapper, title = sa.inspect(row).mapper, type(row).__name__
    advice = "pass copy, a function that writes them to the other database"
    made = mapper.class_manager.new_instance()
    claimed = {key for own in fields_of(mapper) for key in own.guarded.values()}
    for key, column in mapper.columns.items():
        if not isinstance(column, sa.Column) or column.computed is not None:
            continue
        value = getattr(row, key)
        if not is_automatic(column):
            has_default = column.default is not None or column.server_default is not None
            is_null = value is None and has_default and key not in claimed
            setattr(made, key, sa.null() if is_null else value)
        elif value is not None and column.foreign_keys and not _inherits(mapper, [column]):
            raise InvalidRequest(f"{title}.{key} means other rows in each database; {advice}")
    session.add(made)


def _inherits(mapper: Any, columns: Any) -> bool:
    """Returns True if columns join the table of a subclass to that of its parent."""
    return all(
        column.primary_key and column.table in {*mapper.tables} - {mapper.base_mapper.local_table}
        for column in columns
    )
