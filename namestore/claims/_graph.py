"""The rows that move: how they refer to each other, and in which order they can be inserted.

Invariant: the order depends only on the rows, so a repeated move computes the same order.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from graphlib import CycleError, TopologicalSorter
from heapq import heappop, heappush
from typing import Any, NamedTuple

from namestore.claims._catalogue import TableName
from namestore.claims._dependents import Dependents, Key, Row
from namestore.errors import InvalidRequest


class Reference(NamedTuple):
    """`columns` refer to `targets` in `target`, in rows that have the values in `when`."""

    columns: tuple[str, ...]
    target: TableName
    targets: tuple[str, ...]
    when: tuple[tuple[str, Any], ...] = ()


class Number(NamedTuple):
    """An automatic key in the source. It is text, because a generic relation may store text."""

    table: TableName
    column: str
    value: str


@dataclass(slots=True)
class Models:
    """What a framework knows beyond the catalogue. A column is a table's name and its own name.

    Attributes:
        schemas: The schema in this database for each schema that the models declare.
        references: Those of each table, including references without a foreign key.
        chosen: The keys that the application chooses. SQLite makes any integer key look automatic.
        sequences: The query for the next number of each key that the framework fills.
        guarded: The columns that can change a name.
        meanings: For columns that refer to a content type, what each number means.
        deletes_circles: Whether the framework can delete rows that refer to each other.
    """

    schemas: dict[str, str] = field(default_factory=dict)
    references: dict[str, list[Reference]] = field(default_factory=dict)
    chosen: set[tuple[str, str]] = field(default_factory=set)
    sequences: dict[tuple[str, str], str] = field(default_factory=dict)
    guarded: set[tuple[str, str]] = field(default_factory=set)
    meanings: dict[tuple[str, str], Mapping[int, str]] = field(default_factory=dict)
    deletes_circles: bool = False


class Graph:
    """The rows to copy. Other attributes identify a row by its place in `rows`.

    Attributes:
        numbers: For each row, the columns that have an automatic key or refer to one.
        outside: The references to rows that do not move.
        postponed: The columns that close a circle. They are NULL until all rows are inserted.
        opened: For each postponed reference, the keys of its row and of the row it refers to.
        order: The order of insertion. It keeps the order of a table's keys where it can.

    Raises:
        InvalidRequest: A row refers to a dropped row, or no row of a circle can come first.
    """

    def __init__(self, found: Dependents, models: Models, drop: Collection[str]) -> None:
        self.catalogue, self.models, self._found = found.catalogue, models, found
        self._find, self._declared = cache(self.catalogue.find), cache(self._read_references)
        self.columns = found.columns
        self.rows = found.rows(without=drop)
        self._depth = {table: self._ancestors(table) for table in {r.table for r in self.rows}}
        self.rows.sort(key=self._rank)
        self.numbers = [self._numbers_in(row) for row in self.rows]
        self.outside: list[tuple[int, Reference]] = []
        self.postponed: dict[int, set[str]] = {}
        self.opened: set[tuple[Key, Key]] = set()
        parents = self._parents()
        if len(self.rows) < len(found.rows()):
            self._require_connected(parents)
        self.order = list(self._in_order(parents))

    def own_numbers(self, place: int) -> list[Number]:
        """Returns the automatic keys that the database has given to a row."""
        table = self.rows[place].table
        return [each for name, each in self.numbers[place].items() if each[:2] == (table, name)]

    def _read_references(self, table: TableName) -> list[Reference]:
        keys = [Reference(*key[1:4]) for key in self._found.foreign_keys if key.table == table]
        enforced = {key.columns for key in keys}
        return sorted(keys) + [
            each
            for each in self.models.references.get(table.name, ())
            if each.columns not in enforced and self.columns(table).keys() >= set(each.columns)
        ]

    def _references(self, table: TableName, values: Mapping[str, Any]) -> Iterator[Reference]:
        for each in self._declared(table):
            if all(values.get(name) == value for name, value in each.when):
                # A table that this database lacks is shared, so its numbers stay valid.
                target = self._find(each.target)
                yield from [each._replace(target=target)] if target else []

    def _ancestors(self, table: TableName) -> int:
        found, new = {table}, {table}
        while new := {each.target for one in new for each in self._references(one, {})} - found:
            found |= new
        return len(found)

    def _rank(self, row: Row) -> tuple[Any, ...]:
        key = (row.values[name] for name, each in self.columns(row.table).items() if each.is_key)
        integers = [each for each in key if isinstance(each, int)]
        return self._depth[row.table], row.table, integers, repr(row.values)

    def _origins(
        self, table: TableName, name: str, values: Mapping[str, Any], seen: tuple[Any, ...] = ()
    ) -> set[tuple[TableName, str]]:
        """Returns the automatic columns from which a column has its value."""
        seen = (*seen, (table, name))
        targets = {
            (each.target, each.targets[each.columns.index(name)])
            for each in self._references(table, values)
            if name in each.columns
        }.difference(seen)
        if targets:
            return {origin for each in targets for origin in self._origins(*each, {}, seen)}
        is_automatic = (table.name, name) in self.models.sequences or (
            self.columns(table)[name].is_automatic and (table.name, name) not in self.models.chosen
        )
        return {(table, name)} if is_automatic else set()

    def _numbers_in(self, row: Row) -> dict[str, Number]:
        numbers = {}
        for name in (name for name, value in row.values.items() if value not in (None, "")):
            for origin in self._origins(row.table, name, row.values):
                if name in numbers:
                    raise InvalidRequest(
                        f"{row.table.name}.{name} can refer to several tables, so the move cannot "
                        "renumber it; give each reference its own column, or add the table to drop"
                    )
                numbers[name] = Number(*origin, str(row.values[name]))
        return numbers

    def _parents(self) -> dict[int, dict[int, set[str]]]:
        """Returns for each row the rows that it refers to, with the referring columns."""
        leaving = [(-1, row) for row in self._found.rows()] + list(enumerate(self.rows))

        @cache
        def index(table: TableName, columns: Sequence[str]) -> dict[tuple[str, ...], int]:
            return {_texts(row, columns): place for place, row in leaving if row.table == table}

        parents: dict[int, dict[int, set[str]]] = {}
        for place, row in enumerate(self.rows):
            parents[place] = {}
            for each in self._references(row.table, row.values):
                if any(row.values[name] is None for name in each.columns):
                    continue
                parent = index(each.target, each.targets).get(_texts(row, each.columns))
                if parent is None and each.when:  # a generic relation may spell a UUID with hyphens
                    plain = tuple(text.replace("-", "") for text in _texts(row, each.columns))
                    parent = index(each.target, each.targets).get(plain)
                if parent is None:
                    self.outside.append((place, each))
                elif parent < 0:
                    raise InvalidRequest(
                        f"rows of {row.table.name} refer to rows of {each.target.name}, which is "
                        "in drop; drop both tables or neither"
                    )
                else:
                    parents[place].setdefault(parent, set()).update(each.columns)
        return parents

    def _require_connected(self, parents: Mapping[int, Collection[int]]) -> None:
        """Refuses rows that nothing would lead to, as after dropping a many-to-many table."""
        neighbours = {child: set(each) for child, each in parents.items()}
        for child, each in parents.items():
            for parent in each:
                neighbours[parent].add(child)
        new = {place for place, row in enumerate(self.rows) if row.key in self._found.own}
        while new:
            new = {each for place in new for each in neighbours.pop(place)} & neighbours.keys()
        if tables := ", ".join(sorted({self.rows[place].table.name for place in neighbours})):
            raise InvalidRequest(
                f"rows of {tables} belong to this row only through a table in drop; keep that "
                f"table, or add {tables} to drop, which deletes these rows"
            )

    def _in_order(self, parents: dict[int, dict[int, set[str]]]) -> Iterator[int]:
        while True:
            try:
                (sorter := TopologicalSorter(parents)).prepare()
                break
            except CycleError as error:
                self._open_circle(error.args[1], parents)
        ready: list[int] = []
        while sorter.is_active():
            for place in sorter.get_ready():
                heappush(ready, place)
            yield (first := heappop(ready))
            sorter.done(first)

    def _open_circle(self, circle: list[int], parents: dict[int, dict[int, set[str]]]) -> None:
        """Removes one reference from a circle, in which each row refers to the row before it."""
        pairs = sorted(zip(circle[1:], circle, strict=False))
        for child, parent in pairs:
            table, names = self.rows[child].table, parents[child][parent]
            columns = self.columns(table)
            if any(each.is_key for each in columns.values()) and all(
                columns[name].is_nullable and (table.name, name) not in self.models.guarded
                for name in names
            ):
                self.postponed.setdefault(child, set()).update(parents[child].pop(parent))
                self.opened.add((self.rows[child].key, self.rows[parent].key))
                return
        for child, parent in pairs:  # such rows can only exist if their foreign key is deferred
            if parents[child][parent].isdisjoint(self.numbers[child]):
                del parents[child][parent]
                return
        tables = ", ".join(sorted({self.rows[place].table.name for place in circle}))
        raise InvalidRequest(
            f"rows of {tables} refer to each other by automatic numbers, so no row can be "
            "inserted first; allow NULL in one of these references"
        )


def _texts(row: Row, columns: Sequence[str]) -> tuple[str, ...]:
    return tuple(str(row.values[name]) for name in columns)
