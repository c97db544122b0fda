"""Copies the rows of a move in SQL, and compares the copies with their originals.

Invariant: a copy differs from its original only in automatic numbers and generated columns.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache
from typing import Any

from namestore.claims import check_table, forget_copies
from namestore.claims._catalogue import Catalogue, Reader, TableName
from namestore.claims._dependents import Dependents, Row
from namestore.claims._graph import Graph, Models, Number
from namestore.claims._values import exact_session, is_simple, parameter, placeholder
from namestore.errors import InvalidRequest

# For the name of a table: the number in the target for each number in the source.
Numbers = Mapping[str, Mapping[int, int]]


class Copy:
    """The copy of a graph in the target. Creating this object writes nothing.

    Raises:
        InvalidRequest: The target cannot store the rows, or lacks a row that they refer to.
    """

    def __init__(self, graph: Graph, target: Reader, models: Models, numbers: Numbers) -> None:
        self._graph, self._target, self._models, self._given = graph, target, models, numbers
        self._table = cache(self._find_table)
        self._moving = [each for place in graph.order for each in graph.own_numbers(place)]
        self._new: dict[Number, int | None] = dict.fromkeys(self._moving)
        for place in graph.order:
            self._check_columns(place)
        for table in {row.table for row in graph.rows}:
            schema, name = self._table(table).name
            check_table(target, name, schema)
        with exact_session(target):
            self._check_outside()

    def write(self, before_insert: Callable[[Row], None]) -> None:
        """Inserts the rows. Raises the database's error, as for a unique index."""
        graph = self._graph
        with exact_session(self._target):
            for place in graph.order:
                before_insert(graph.rows[place])
                self._insert(place)
                forget_copies()
            for place, names in graph.postponed.items():
                self._table(graph.rows[place].table).update(self._values(place), names)

    def recognise(self, found: Sequence[Row]) -> None:
        """Learns the numbers of an earlier copy, which ascend in the order of insertion."""
        for table, column in {each[:2] for each in self._moving}:
            old = (each for each in self._moving if each[:2] == (table, column))
            new = (row.values[column] for row in found if row.table == self._table(table).name)
            self._new.update(zip(old, sorted(new), strict=False))

    def differences(self, found: Sequence[Row]) -> list[str]:
        """Returns the columns, or else the tables, in which the target's rows are not the copy."""
        tables: dict[TableName, list[dict[str, Any]]] = {row.table: [] for row in found}
        for place, row in enumerate(self._graph.rows):
            tables.setdefault(self._table(row.table).name, []).append(self._values(place))
        different = []
        for table, wanted in sorted(tables.items()):
            stored = [row.values for row in found if row.table == table]
            if len(stored) != len(wanted):
                different.append(table.name)
            elif _count(stored, wanted[0]) != _count(wanted, wanted[0]):
                names = (n for n in wanted[0] if _count(stored, [n]) != _count(wanted, [n]))
                different += [f"{table.name}.{name}" for name in names] or [table.name]
        return different

    def _find_table(self, table: TableName) -> _Table:
        """Returns the target's table for a table of the source. Their tenants can differ."""
        schemas = {
            own: self._models.schemas[key] for key, own in self._graph.models.schemas.items()
        }
        is_default = self._graph.catalogue.find(TableName("", table.name)) == table
        schema = "" if is_default and table.schema not in schemas else table.schema
        found = Catalogue(self._target).find(TableName(schemas.get(schema, schema), table.name))
        if found is None:
            raise InvalidRequest(f"the target has no table {table.name}; create it there")
        return _Table(self._target, found)

    def _check_columns(self, place: int) -> None:
        row = self._graph.rows[place]
        is_same_kind = self._graph.catalogue.vendor == self._target.vendor
        automatic = {each.column for each in self._graph.own_numbers(place)}
        for name, own in self._graph.columns(row.table).items():
            title, other = f"{row.table.name}.{name}", self._table(row.table).columns.get(name)
            if other is None or other.is_generated != own.is_generated:
                raise InvalidRequest(f"the target has no column like {title}; run your migrations")
            is_numbered = other.is_automatic or (row.table.name, name) in self._models.sequences
            if name in automatic and not (own.is_key and is_numbered):
                raise InvalidRequest(
                    f"{title} is an automatic number, which a move can replace only if it is an "
                    "automatic primary key in both databases; change the column, or use drop"
                )
            is_empty = own.is_generated or row.values[name] is None
            if not (is_same_kind or is_empty or (is_simple(own) and is_simple(other))):
                raise InvalidRequest(
                    f"{title} has the type {own.type}, which {self._target.vendor} stores in "
                    "another way; move the row to a database of the same kind"
                )

    def _check_outside(self) -> None:
        wanted = {}
        for place, each in self._graph.outside:
            values = self._values(place)
            key = tuple(zip(each.targets, (values[name] for name in each.columns), strict=True))
            wanted[each.target, key] = self._graph.rows[place].table
        for (target, key), table in wanted.items():
            if not self._table(target).has(dict(key)):
                raise InvalidRequest(
                    f"a row of {table.name} would refer to the row of {target.name} with "
                    f"{dict(key)}, which the target lacks; create that row first"
                )

    def _values(self, place: int) -> dict[str, Any]:
        """Returns the values of a row's copy. A number is None until its row is inserted."""
        row = self._graph.rows[place]
        values, columns = dict(row.values), self._graph.columns(row.table)
        for name, old in self._graph.numbers[place].items():
            new = self._new[old] if old in self._new else self._outside((row.table.name, name), old)
            values[name] = str(new) if new is not None and isinstance(values[name], str) else new
        return {name: value for name, value in values.items() if not columns[name].is_generated}

    def _outside(self, column: tuple[str, str], old: Number) -> int:
        """Returns the target's number for a row that does not move."""
        if old.value.removeprefix("-").isdecimal():
            if (given := self._given.get(old.table.name, {}).get(int(old.value))) is not None:
                return given
            meaning = self._graph.models.meanings.get(column, {}).get(int(old.value))
            for number, other in self._models.meanings.get(column, {}).items():
                if other == meaning:
                    return number
        raise InvalidRequest(
            f"{'.'.join(column)} refers to row {old.value} of {old.table.name}, which does not "
            "move, and that number means another row in the target; give the right number with "
            f"numbers={{{old.table.name!r}: {{{old.value}: …}}}}"
        )

    def _insert(self, place: int) -> None:
        table = self._table(self._graph.rows[place].table)
        values = self._values(place) | dict.fromkeys(self._graph.postponed.get(place, ()))
        automatic = []
        for old in self._graph.own_numbers(place):
            if sql := self._models.sequences.get((old.table.name, old.column)):
                values[old.column] = self._new[old] = self._target.query(sql, ())[0][0]
            else:
                del values[old.column]
                automatic.append(old)
        new = table.insert(values, [each.column for each in automatic])
        self._new.update(zip(automatic, new, strict=False))


def prepare_deletion(graph: Graph, found: Dependents, source: Reader) -> None:
    """Opens the circles and deletes the rows that would prevent the framework's deletion."""
    with exact_session(source):
        for place, names in graph.postponed.items():
            row = graph.rows[place]
            if not (graph.models.deletes_circles and row.key in found.handled):
                _Table(source, row.table).update({**row.values, **dict.fromkeys(names)}, names)
    found.delete_unknown(graph.opened)


def _count(rows: Sequence[Mapping[str, Any]], names: Collection[str]) -> Counter[Any]:
    return Counter(tuple(row[name] for name in names) for row in rows)


class _Table:
    """Statements on one table, with values in the form of `namestore.claims._values`."""

    def __init__(self, reader: Reader, name: TableName) -> None:
        catalogue = Catalogue(reader)
        self.name, self.columns = name, {each.name: each for each in catalogue.columns(name)}
        self._reader, self._quoted, self._sql = reader, catalogue.quoted, catalogue.quoted(*name)
        self._is_mysql = reader.vendor in ("mysql", "mariadb")

    def has(self, key: Mapping[str, Any]) -> bool:
        sql = f"SELECT 1 FROM {self._sql} WHERE {self._equal(key, ' AND ')}"  # noqa: S608
        return bool(self._run(sql, *key.values()))

    def insert(self, values: Mapping[str, Any], automatic: Sequence[str]) -> Sequence[int]:
        """Returns the numbers that the database has chosen for the columns in `automatic`."""
        places = ", ".join(placeholder(self._reader, self.columns[name]) for name in values)
        given = f"({', '.join(map(self._quoted, values))}) VALUES ({places})"
        sql = f"INSERT INTO {self._sql} {given if values or self._is_mysql else 'DEFAULT VALUES'}"  # noqa: S608
        if automatic and not self._is_mysql:
            sql += f" RETURNING {', '.join(map(self._quoted, automatic))}"
        rows = self._run(sql, *values.values())
        if automatic and self._is_mysql:
            rows = self._run("SELECT LAST_INSERT_ID()")
        return rows[0] if rows else ()

    def update(self, row: Mapping[str, Any], names: Collection[str]) -> None:
        """Writes some columns of a row, and those that MySQL's `ON UPDATE` could change."""
        columns = [each for each in self.columns.values() if each.name in row]
        key = [each.name for each in columns if each.is_key]
        times = (
            c.name for c in columns if c.type in ("timestamp", "datetime") and not c.is_generated
        )
        written = list({*names, *times})
        rest = f"SET {self._equal(written, ', ')} WHERE {self._equal(key, ' AND ')}"
        self._run(f"UPDATE {self._sql} {rest}", *(row[name] for name in (*written, *key)))

    def _equal(self, names: Collection[str], separator: str) -> str:
        return separator.join(
            f"{self._quoted(name)} = {placeholder(self._reader, self.columns[name])}"
            for name in names
        )

    def _run(self, sql: str, *values: Any) -> Sequence[Sequence[Any]]:
        return self._reader.query(sql, [parameter(self._reader, each) for each in values])
