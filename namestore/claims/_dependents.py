"""Finds the rows that depend on a row, in the database itself.

A framework knows only the tables of its own models. So it gives the rows that it would delete, and
the foreign keys in the catalogue lead from these to all others.

Invariant: each row that is found is locked, so no further row can begin to refer to it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from typing import Any, NamedTuple

from namestore.claims._catalogue import Catalogue, Column, Reader, TableName
from namestore.claims._values import exact_session, selected
from namestore.client.values import batches
from namestore.errors import InvalidRequest

__all__ = ["Deletion", "Dependents", "Key", "Row"]

# Parameters in one statement; below the 999 that every SQLite allows.
_PARAMETERS_MAX = 500


class Key(NamedTuple):
    """The rows of a table that have these values in these columns, as the driver has them."""

    table: TableName
    columns: tuple[str, ...]
    values: tuple[Any, ...]


class Row(NamedTuple):
    """A row, with its values in the form of `namestore.claims._values`."""

    table: TableName
    key: Key
    values: Mapping[str, Any]


@dataclass(slots=True)
class Deletion:
    """What a framework would do to delete a row.

    Attributes:
        own: The parts of the row itself, by their primary keys.
        deleted: The other rows that it would delete, also by their primary keys.
        detached: The rows that it would keep, after changing their reference.
        links: The rows of many-to-many tables that it leaves to `delete_unknown`.
    """

    own: list[Key] = field(default_factory=list)
    deleted: list[Key] = field(default_factory=list)
    detached: list[Key] = field(default_factory=list)
    links: list[Key] = field(default_factory=list)


class Dependents:
    """The rows that deleting a row would delete or change, at any depth. It reads and locks them.

    Attributes:
        own: The keys of the row itself.
        handled: The keys of all rows that the framework deletes.

    Raises:
        Exception: The database's error, if the role may not read and lock all these rows.
    """

    def __init__(self, reader: Reader, deletion: Deletion) -> None:
        self._reader, self.catalogue = reader, Catalogue(reader)
        self.foreign_keys = self.catalogue.foreign_keys()
        self._columns: dict[TableName, dict[str, Column]] = {}
        # Each row by its primary key. In a table without one, rows share the key that led to them.
        self._rows: dict[Key, list[Row]] = {}
        # The columns of these rows that are part of any key, as the driver has them.
        self._keys: dict[Key, list[Mapping[str, Any]]] = {}
        self.own = set(self._read(deletion.own))
        self.handled = self.own | set(self._read(deletion.deleted))
        self._detached = set(self._read(deletion.detached)) - self.handled
        new = list(self.handled.union(self._read(deletion.links)))
        # Each row that is to be deleted, with those that must be deleted before it.
        self._after: dict[Key, set[Key]] = {key: set() for key in new}
        while new:
            new = self._follow(new)
        self._read_values()

    def columns(self, table: TableName) -> dict[str, Column]:
        """Returns the columns of a table by their names."""
        if table not in self._columns:
            self._columns[table] = {each.name: each for each in self.catalogue.columns(table)}
        return self._columns[table]

    def key_of(self, key: Key) -> Key:
        """Returns the `Row.key` for a framework's key."""
        return next(iter(self._read([key])))

    def rows(self, without: Collection[str] = ()) -> list[Row]:
        """Returns the row, and the rows that are deleted with it outside the tables `without`."""
        return self._once(k for k in self._after if k in self.own or k.table.name not in without)

    def staying(self) -> Counter[str]:
        """Returns for each table how many rows would stay, and lose their reference."""
        found = Counter(row.table.name for row in self._once(self._rows))
        return found - Counter(row.table.name for row in self.rows())

    def unknown(self) -> Counter[str]:
        """Returns for each table how many rows `delete_unknown` deletes."""
        keys = self._after.keys() - self.handled
        return Counter(key.table.name for key in keys for _ in self._keys[key])

    def delete_unknown(self, opened: Collection[tuple[Key, Key]]) -> None:
        """Deletes the rows that the framework would not delete, before those that they refer to.

        `opened` has pairs of a row and a row that it no longer refers to.
        """
        for keys in self.in_order(opened):
            for table, _, where, values in self._conditions(set(keys) - self.handled):
                name = self.catalogue.quoted(*table)
                self._reader.query(f"DELETE FROM {name} WHERE {where}", values)  # noqa: S608

    def _follow(self, parents: Sequence[Key]) -> list[Key]:
        """Reads the rows that refer to these. Returns those that are newly to be deleted."""
        new = []
        tables = {parent.table for parent in parents}
        for link in (each for each in self.foreign_keys if each.target in tables):
            by_value = {
                _values(row, link.targets): parent
                for parent in parents
                if parent.table == link.target
                for row in self._keys[parent]
            }
            with self._without_row_security():
                found = self._read(Key(link.table, link.columns, each) for each in by_value)
            for child in found:
                if link.on_delete.startswith("SET") or (
                    child in self._detached and link.on_delete != "CASCADE"
                ):
                    continue
                if child not in self._after:
                    self._after[child] = set()
                    new.append(child)
                parent = by_value.get(_values(self._keys[child][0], link.columns))
                if parent not in (None, child):  # a collation may treat other values as equal
                    self._after[parent].add(child)
        return new

    def _read(self, keys: Iterable[Key]) -> Collection[Key]:
        """Locks rows, and reads their keys."""
        found: dict[Key, None] = {}
        for given, led_here, where, values in self._conditions(keys):
            table = given if given in self._columns else self.catalogue.require(given)
            columns = tuple(n for n, each in self.columns(table).items() if each.is_key) or led_here
            referring = (n for k in self.foreign_keys if k.table == table for n in k.columns)
            referred = (n for k in self.foreign_keys if k.target == table for n in k.targets)
            names = list({*columns, *referring, *referred})
            part: dict[Key, list[Mapping[str, Any]]] = {}
            for each in self._select(table, map(self.catalogue.quoted, names), where, values):
                row = dict(zip(names, each, strict=True))
                part.setdefault(Key(table, columns, _values(row, columns)), []).append(row)
            self._keys |= part
            found |= dict.fromkeys(part)
        return found

    def _read_values(self) -> None:
        with exact_session(self._reader):
            for table, names, where, values in self._conditions(self._keys):
                columns = self.columns(table)
                listed = [*map(self.catalogue.quoted, names)]
                listed += [selected(self._reader, each) for each in columns.values()]
                for each in self._select(table, listed, where, values):
                    key = Key(table, names, _values(dict(zip(names, each, strict=False)), names))
                    row = dict(zip(columns, map(_hashable, each[len(names) :]), strict=True))
                    self._rows.setdefault(key, []).append(Row(table, key, row))
        for key in self._keys.keys() - self._rows.keys():
            raise InvalidRequest(
                f"a row of {key.table.name} is not found by its own key, so it cannot be moved; "
                "give the table a primary key of integers, texts or UUIDs"
            )

    def _select(
        self, table: TableName, listed: Iterable[str], where: str, values: Sequence[Any]
    ) -> Sequence[Sequence[Any]]:
        lock = "" if self._reader.vendor == "sqlite" else " FOR UPDATE"
        rest = f"FROM {self.catalogue.quoted(*table)} WHERE {where}{lock}"
        return self._reader.query(f"SELECT {', '.join(listed)} {rest}", values)

    def _once(self, keys: Iterable[Key]) -> list[Row]:
        """Returns rows. Without a primary key, several keys can lead to one row and its equals."""
        first: dict[tuple[Any, ...], Key] = {}
        rows = (row for key in keys for row in self._rows[key])
        return [r for r in rows if first.setdefault((r.table, *r.values.values()), r.key) == r.key]

    def _conditions(
        self, keys: Iterable[Key]
    ) -> Iterator[tuple[TableName, tuple[str, ...], str, list[Any]]]:
        """Yields tables and columns, with a condition and its parameters that select the rows."""
        groups: dict[tuple[TableName, tuple[str, ...]], list[tuple[Any, ...]]] = {}
        for key in dict.fromkeys(keys):
            groups.setdefault(key[:2], []).append(key.values)
        for (table, columns), wanted in groups.items():
            same = " AND ".join(f"{self.catalogue.quoted(each)} = %s" for each in columns)
            for part in batches(wanted, _PARAMETERS_MAX // len(columns)):
                yield (
                    table,
                    columns,
                    " OR ".join([same] * len(part)),
                    [v for each in part for v in each],
                )

    @contextmanager
    def _without_row_security(self) -> Iterator[None]:
        """Makes queries fail instead of hiding rows, which a cascade would delete all the same."""
        if self._reader.vendor != "postgresql":
            yield
            return
        ((before,),) = self._reader.query("SHOW row_security", ())
        self._reader.query("SET LOCAL row_security = off", ())
        yield
        self._reader.query(f"SET LOCAL row_security = {before}", ())

    def in_order(self, opened: Collection[tuple[Key, Key]]) -> Iterator[Collection[Key]]:
        """Yields groups of rows to delete. Deferred foreign keys can form circles."""
        order: TopologicalSorter[Key] = TopologicalSorter()
        for parent, children in self._after.items():
            order.add(parent, *(each for each in children if (each, parent) not in opened))
        with suppress(CycleError):  # it then yields all that does not wait for a circle
            order.prepare()
        left = dict.fromkeys(self._after)
        while ready := order.get_ready():
            yield ready
            order.done(*ready)
            for key in ready:
                del left[key]
        yield left


def _values(row: Mapping[str, Any], columns: Sequence[str]) -> tuple[Any, ...]:
    return tuple(_hashable(row[name]) for name in columns)


def _hashable(value: Any) -> Any:
    return bytes(value) if isinstance(value, bytearray) else value
