"""Moves a row and its names to another database; see `namestore.claims._moves`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Generic, TypeVar

import sqlalchemy as sa
from sqlalchemy import orm

from namestore.claims import _moves as moves
from namestore.claims import lock_sqlite
from namestore.contrib.sqlalchemy._columns import Field, fields_of, is_automatic, is_unique
from namestore.contrib.sqlalchemy._connection import KEY, Connection
from namestore.contrib.sqlalchemy._errors import InvalidRequest
from namestore.contrib.sqlalchemy._flushes import begin, claim

T = TypeVar("T")
Copy = Callable[[T, orm.Session], object]


def move(
    source: sa.Engine, target: sa.Engine, kind: type[T], owner: Any, copy: Copy[T] | None
) -> T:
    mapper: Any = sa.inspect(kind)
    own = next((each for each in fields_of(mapper) if is_unique(each.columns[1])), None)
    if own is None:
        raise InvalidRequest(
            f"{kind.__name__} has no name with a unique owner; move such a row in the copy "
            "function of the row that it belongs to"
        )
    here, there = _Place(source, kind, own, owner), _Place(target, kind, own, owner)
    return moves.move(here, there, lambda row: (copy or _copy_columns)(row, there.session))


class _Place(Generic[T]):
    """A `namestore.claims._moves.Place`."""

    def __init__(self, engine: sa.Engine, kind: type[T], own: Field, owner: Any) -> None:
        self.database: str = engine.get_execution_options()[KEY].database
        self.session = orm.Session(engine, expire_on_commit=False)
        self._kind, self._own, self._owner = kind, own, owner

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

    def names(self, row: T) -> set[tuple[str, str]]:
        connection = self.session.connection()
        state: Any = sa.inspect(row)
        states = [
            state,
            *(each for _, _, each, _ in state.mapper.cascade_iterator("delete", state)),
        ]
        return {
            held
            for each in states
            for own in fields_of(each.mapper)
            if (held := own.holding(own.stored(connection, each.identity, lock=True)))
        }

    def claim(self, row: T, owner: str, name: str, old: str | None) -> None:
        connection = self.session.connection()
        begin(self._own, connection, row, None)
        claim(self._own, connection, row, owner, old, [name])

    def delete(self, row: T) -> None:
        self.session.delete(row)


def _copy_columns(row: Any, session: orm.Session) -> None:
    """Adds a copy of a row, unless that would lose other rows, or refer to the wrong ones."""
    state, advice = sa.inspect(row), "pass copy, a function that writes them to the other database"
    mapper, title = state.mapper, type(row).__name__
    for table in mapper.local_table.metadata.tables.values():
        for key in table.foreign_key_constraints:
            if key.referred_table in mapper.tables and not _inherits(mapper, key.columns):
                refers = (
                    each.parent == getattr(row, mapper.get_property_by_column(each.column).key)
                    for each in key.elements
                )
                if state.session.connection().scalar(sa.select(sa.exists().where(*refers))):
                    raise InvalidRequest(f"rows of {table.name} depend on this {title}; {advice}")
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
