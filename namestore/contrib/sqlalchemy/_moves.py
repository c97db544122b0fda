"""Moves a row and its names to another database; see `namestore.claims._moves`."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Generic, TypeVar

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.sql import operators, visitors

from namestore.claims import Wanted
from namestore.claims import _moves as moves
from namestore.claims._catalogue import TableName
from namestore.claims._columns import claim_columns
from namestore.claims._copies import Numbers
from namestore.claims._dependents import Deletion, Key
from namestore.claims._graph import Models, Reference
from namestore.client.values import several
from namestore.contrib.sqlalchemy._columns import (
    Field,
    fields_named,
    fields_of,
    is_unique,
)
from namestore.contrib.sqlalchemy._connection import KEY, Connection
from namestore.contrib.sqlalchemy._errors import InvalidRequest
from namestore.contrib.sqlalchemy._flushes import Writer, begin, renaming, require_transaction
from namestore.contrib.sqlalchemy._triggers import is_protected

T = TypeVar("T")


def move(
    source: sa.Engine,
    target: sa.Engine,
    kind: type[T],
    owner: Any,
    numbers: Numbers | None,
    drop: Collection[str],
) -> T:
    mapper: Any = sa.inspect(kind)
    own = next((each for each in fields_of(mapper) if is_unique(each.columns[1])), None)
    if own is None:
        raise InvalidRequest(
            f"{kind.__name__} has no name with a unique owner; move the row that it belongs to"
        )
    here, there = _Place(source, kind, own, owner), _Place(target, kind, own, owner)
    return moves.move(here, there, numbers or {}, several(drop, "drop"))


class _Place(Generic[T]):
    """A `namestore.claims._moves.Place`."""

    def __init__(self, engine: sa.Engine, kind: type[T], own: Field, owner: Any) -> None:
        self.database: str = engine.get_execution_options()[KEY].database
        self.session = orm.Session(engine, expire_on_commit=False)
        self._kind, self._own, self._owner = kind, own, owner
        self._deleted: list[Any] = []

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
        connection, own = self.session.connection(), self._own
        require_transaction(own, connection)
        query = own.select().with_only_columns(*own.mapper.primary_key)
        query = query.where(own.columns[1] == self._owner).with_for_update(nowait=not wait)
        key = connection.execute(query).first()
        return self.session.get(self._kind, tuple(key), populate_existing=True) if key else None

    def models(self) -> Models:
        found, dialect = Models(), self.session.connection().dialect
        mappers = _related(self._own.mapper)
        collections = {table.metadata for each in mappers for table in each.tables}
        for table in (table for each in collections for table in each.tables.values()):
            found.schemas[table.schema or ""] = self._name(table).schema
            for own in fields_named(table):
                found.guarded |= {(table.name, each.name) for each in own.guarded}
            for key in table.foreign_key_constraints:
                with suppress(sa.exc.NoReferenceError):  # its target has no model here
                    self._add_reference(found, [(one.column, one.parent) for one in key.elements])
            for column in table.primary_key:
                default = column.default
                is_used = isinstance(default, sa.Sequence) and not default.optional
                if is_used and dialect.supports_sequences:
                    sequence = sa.Sequence(default.name, schema=self._name(default).schema or None)
                    query = sa.select(sequence.next_value()).compile(dialect=dialect)
                    found.sequences[table.name, column.name] = str(query)
                elif column is not table.autoincrement_column and column.server_default is None:
                    found.chosen.add((table.name, column.name))
        for link in (link for each in mappers for link in each.relationships):
            for pairs in filter(None, (link.synchronize_pairs, link.secondary_synchronize_pairs)):
                self._add_reference(found, pairs, _constants(link, pairs[0][1].table))
        return found

    def _add_reference(self, models: Models, pairs: Any, when: Any = ()) -> None:
        """Each pair has a column, and a column that refers to it."""
        targets, columns = (tuple(each.name for each in side) for side in zip(*pairs, strict=True))
        reference = Reference(columns, self._name(pairs[0][0].table), targets, tuple(when))
        models.references.setdefault(pairs[0][1].table.name, []).append(reference)

    def _name(self, table: Any) -> TableName:
        return TableName(self.session.connection().schema_for_object(table) or "", table.name)

    def names(self, row: T) -> list[moves.Held]:
        connection = self.session.connection()
        return [
            moves.Held(*held, own, key)
            for each in _cascade(row)
            for own in fields_of(each.mapper)
            if (held := own.holding(own.stored(connection, each.identity, lock=True)))
            for key in self._keys(each)
            if key.table == self._name(own.columns[0].table)
        ]

    def deletion(self, row: T) -> Deletion:
        states = _cascade(row)
        self._deleted = [each.obj() for each in states]
        found = Deletion(own=self._keys(states[0]))
        for state in states:
            found.deleted += self._keys(state)
            for link in (each for each in state.mapper.relationships if not each.viewonly):
                if link.secondary is not None:
                    found.links += self._links(state, link)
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
        if not (pairs := link.synchronize_pairs):
            return []
        key, more = self._key(state, pairs), dict(_constants(link, pairs[0][1].table))
        return [Key(key.table, (*key.columns, *more), (*key.values, *more.values()))]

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
        return Key(self._name(table), tuple(other.name for _, other in pairs), tuple(values))

    def announce(self, held: moves.Held) -> None:
        connection = self.session.connection()
        if is_protected(held.field, connection):
            connection.get_execution_options()[KEY].choose(held.owner, new=[held.name])

    def claim(self, row: T, held: moves.Held, old: str | None) -> None:
        connection = self.session.connection()
        begin(self._own, connection, row, None)
        change = renaming(held.field, connection, Wanted(held.owner, old, [held.name]))
        claim_columns(Writer(connection, row), [change._replace(is_protected=False)])

    def delete(self, row: T, turn: Callable[[Key], int]) -> None:
        """A single flush would ignore the foreign keys that have no relationship."""
        del row
        groups: dict[int, list[Any]] = {}
        for each in self._deleted:
            groups.setdefault(max(map(turn, self._keys(sa.inspect(each)))), []).append(each)
        for _, group in sorted(groups.items()):
            self.session.expire_all()  # collections still have rows and links that are gone
            with self.session.no_autoflush:
                for each in (each for each in group if each in self.session):
                    self.session.refresh(each)  # for the application's listeners
                    self.session.delete(each)
            self.session.flush()


def _cascade(row: Any) -> list[Any]:
    """Returns the state of an object, and those of the objects that are deleted with it."""
    state = sa.inspect(row)
    return [state, *(each for _, _, each, _ in state.mapper.cascade_iterator("delete", state))]


def _related(mapper: Any) -> set[Any]:
    """Returns the mappers of a mapper's registry, and of those that relationships lead to."""
    found: set[Any] = set()
    new = {mapper}
    while new:
        found |= {each for registry in {one.registry for one in new} for each in registry.mappers}
        new = {link.mapper for each in found for link in each.relationships} - found
    return found


def _constants(link: Any, table: Any) -> list[tuple[str, Any]]:
    """Returns the values that a relationship without a foreign key requires, such as a kind."""
    if all(column.foreign_keys for _, column in link.synchronize_pairs):
        return []
    found = []
    for each in visitors.iterate(link.primaryjoin):
        if isinstance(each, sa.BinaryExpression) and each.operator is operators.eq:
            column, value = each.left, each.right
            if isinstance(value, sa.BindParameter) and getattr(column, "table", None) is table:
                convert = column.type.bind_processor(sa.engine.default.DefaultDialect())
                found.append((column.name, convert(value.value) if convert else value.value))
    return found
