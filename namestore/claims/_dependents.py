"""Finds the rows that depend on a row, in the database itself, and compares them with copies.

A framework knows only the tables of its own models. So it gives the rows that it would delete, and
the foreign keys in the catalogue lead from these to all others.

Invariant: each row that is found is locked, so no further row can begin to refer to it.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from decimal import Decimal
from graphlib import CycleError, TopologicalSorter
from typing import Any, NamedTuple
from uuid import UUID

from namestore.claims._catalogue import Catalogue, Column, ForeignKey, Reader, TableName
from namestore.client.values import batches

__all__ = ["Deletion", "Dependents", "Key"]

# Parameters in one statement; below the 999 that every SQLite allows.
_PARAMETERS_MAX = 500
# Frameworks give a copy its own times, as Django's `auto_now` does.
_TIME = re.compile("timestamp|datetime|date$")
_INTEGER = re.compile(r"int(eger)?\b")


class Key(NamedTuple):
    """The rows of a table that have these values in these columns, as the driver has them."""

    table: TableName
    columns: tuple[str, ...]
    values: tuple[Any, ...]


@dataclass(slots=True)
class Deletion:
    """What a framework would do to delete a row.

    Attributes:
        own: The parts of the row itself, by their primary keys.
        deleted: The other rows that it would delete, also by their primary keys.
        detached: The rows that it would keep, after changing their reference.
        references: The tables and columns that refer to rows without a foreign key, as Django's
            generic relations do. A copy can have other values in them.
    """

    own: list[Key] = field(default_factory=list)
    deleted: list[Key] = field(default_factory=list)
    detached: list[Key] = field(default_factory=list)
    references: set[tuple[str, str]] = field(default_factory=set)


class _Undo(Exception):  # not an error
    """Rolls a trial back."""


class Dependents:
    """The rows that deleting a row would delete or change, at any depth. It reads and locks them.

    Raises:
        Exception: The database's error, if the role may not read and lock all these rows.
    """

    def __init__(self, reader: Reader, deletion: Deletion) -> None:
        self._reader, self._catalogue = reader, Catalogue(reader)
        self._foreign_keys, self._references = self._catalogue.foreign_keys(), deletion.references
        self._columns: dict[TableName, list[Column]] = {}
        # Each row by its primary key. In a table without one, rows share the key that led to them.
        self._rows: dict[Key, list[Mapping[str, Any]]] = {}
        self._own = set(self._read(deletion.own))
        self._handled = self._own | set(self._read(deletion.deleted))
        self._detached = set(self._read(deletion.detached)) - self._handled
        # Each row that is to be deleted, with those that must be deleted before it.
        self._after: dict[Key, set[Key]] = {key: set() for key in self._handled}
        new = list(self._handled)
        while new:
            new = self._follow(new)

    def missing_in(self, copy: Dependents | None) -> Counter[str]:
        """Returns for each table how many of its dependent rows have no copy."""
        missing: Counter[str] = Counter()
        for (table, _), count in (
            self._contents() - (copy._contents() if copy else Counter())
        ).items():
            missing[table] += count
        return missing

    def unknown(self) -> Counter[str]:
        """Returns for each table how many rows `delete_unknown` deletes."""
        keys = self._after.keys() - self._handled
        return Counter(key.table.name for key in keys for _ in self._rows[key])

    def delete_unknown(self) -> None:
        """Deletes the rows that the framework would not delete, before those that they refer to."""
        for keys in self._in_order():
            for table, where, values in self._conditions(set(keys) - self._handled):
                name = self._catalogue.quoted(*table)
                self._reader.query(f"DELETE FROM {name} WHERE {where}", values)  # noqa: S608

    def try_deleting_unknown(self) -> None:
        """Raises the error that `delete_unknown` would raise. It changes nothing."""
        with suppress(_Undo), self._reader.atomic():
            self.delete_unknown()
            raise _Undo

    def _follow(self, parents: Sequence[Key]) -> list[Key]:
        """Reads the rows that refer to these. Returns those that are newly to be deleted."""
        new = []
        tables = {parent.table for parent in parents}
        for link in (each for each in self._foreign_keys if each.target in tables):
            by_value = {
                _values(row, link.targets): parent
                for parent in parents
                if parent.table == link.target
                for row in self._rows[parent]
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
                parent = by_value.get(_values(self._rows[child][0], link.columns))
                if parent not in (None, child):  # a collation may treat other values as equal
                    self._after[parent].add(child)
        return new

    def _read(self, keys: Iterable[Key]) -> dict[Key, list[Mapping[str, Any]]]:
        found: dict[Key, list[Mapping[str, Any]]] = {}
        keys, quoted = list(keys), self._catalogue.quoted
        lock = "" if self._reader.vendor == "sqlite" else " FOR UPDATE"
        led_here = {key.table.name: key.columns for key in keys}
        for given, where, values in self._conditions(keys):
            table = given if given in self._columns else self._catalogue.require(given)
            if table not in self._columns:
                self._columns[table] = self._catalogue.columns(table)
            names = [each.name for each in self._columns[table]]
            primary = tuple(each.name for each in self._columns[table] if each.is_key)
            columns = primary or led_here[table.name]
            listed = ", ".join(map(quoted, names))
            sql = f"SELECT {listed} FROM {quoted(*table)} WHERE {where}{lock}"  # noqa: S608
            for each in self._reader.query(sql, values):
                row = dict(zip(names, each, strict=True))
                found.setdefault(Key(table, columns, _values(row, columns)), []).append(row)
        self._rows |= found
        return found

    def _conditions(self, keys: Iterable[Key]) -> Iterator[tuple[TableName, str, list[Any]]]:
        """Yields tables, with a condition and its parameters. Together, they select the rows."""
        groups: dict[tuple[TableName, tuple[str, ...]], list[tuple[Any, ...]]] = {}
        for key in dict.fromkeys(keys):
            groups.setdefault(key[:2], []).append(key.values)
        for (table, columns), wanted in groups.items():
            same = " AND ".join(f"{self._catalogue.quoted(each)} = %s" for each in columns)
            for part in batches(wanted, _PARAMETERS_MAX // len(columns)):
                yield table, " OR ".join([same] * len(part)), [v for each in part for v in each]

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

    def _in_order(self) -> Iterator[Collection[Key]]:
        """Yields groups of rows to delete. Deferred foreign keys can form circles."""
        order = TopologicalSorter(self._after)
        with suppress(CycleError):  # it then yields all that does not wait for a circle
            order.prepare()
        left = dict.fromkeys(self._after)
        while ready := order.get_ready():
            yield ready
            order.done(*ready)
            for key in ready:
                del left[key]
        yield left

    def _contents(self) -> Counter[tuple[str, Any]]:
        """Counts the dependent rows by their table's name and by what a copy has in common."""
        compared = {
            table: _compared(
                [each for each in columns if (table.name, each.name) not in self._references],
                [key for key in self._foreign_keys if key.table == table],
            )
            for table, columns in self._columns.items()
        }
        return Counter(
            (key.table.name, tuple(_plain(row[name]) for name in compared[key.table]))
            for key, rows in self._rows.items()
            if key not in self._own
            for row in rows
        )


def _values(row: Mapping[str, Any], columns: Sequence[str]) -> tuple[Any, ...]:
    values = (row[name] for name in columns)
    return tuple(bytes(each) if isinstance(each, bytearray) else each for each in values)


def _compared(columns: Sequence[Column], foreign_keys: Sequence[ForeignKey]) -> list[str]:
    """Returns the columns in which a row and its copy must be equal."""
    referring = {name for key in foreign_keys for name in key.columns}
    key = [each for each in columns if each.is_key]
    if key and not any(_INTEGER.search(each.type) or each.name in referring for each in key):
        return [each.name for each in key]
    return [
        each.name
        for each in columns
        if not (each.is_automatic or _TIME.match(each.type))
        and not (_INTEGER.search(each.type) and (each.is_key or each.name in referring))
    ]


def _plain(value: Any) -> Any:
    """Returns one form for the values that the drivers of different databases return."""
    if isinstance(value, UUID):
        return value.hex
    if isinstance(value, str) and re.fullmatch("[0-9a-f-]{36}", value):
        return value.replace("-", "")
    if isinstance(value, float):
        return Decimal(repr(value))
    if isinstance(value, bytearray | memoryview):
        return bytes(value)
    return value if isinstance(value, str | bytes | int | Decimal | None) else repr(value)
