"""Moves a row with its names to another database, for any framework; see docs/claims.md.

A move is a copy and then an ordinary deletion. In between, the registry keeps the row's names for
both databases, so a process can die at any step.

Invariants: the original is deleted only under its lock, and only after its copy has committed. A
row that depends on it is deleted only if it has a copy, too, or if the caller has given it up.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from typing import Protocol, TypeVar

from namestore.claims import copying
from namestore.claims._catalogue import Reader
from namestore.claims._dependents import Deletion, Dependents
from namestore.core.names import counted
from namestore.errors import InvalidRequest, NameRefused

__all__ = ["Place", "listed", "move", "overwriting"]

Row = TypeVar("Row")


class Place(Protocol[Row]):
    """One database, and the row that may be in it."""

    @property
    def database(self) -> str:
        """The database's name in the registry."""
        ...

    @property
    def reader(self) -> Reader:
        """The connection of the current transaction."""
        ...

    def has_names(self, table: str) -> bool:
        """Returns True if a model has unique names in a table with this name."""
        ...

    def transaction(self) -> AbstractContextManager[object]:
        """Begins a transaction that really commits at its end, and then settles its claims."""
        ...

    def lock(self, *, wait: bool) -> Row | None:
        """Locks and reads the row. Without `wait`, it raises an error if the row is locked."""
        ...

    def names(self, row: Row, without: Collection[str] = ()) -> set[tuple[str, str]]:
        """Returns the owner and the name for each name that deleting the row would give up.

        It leaves out those in the tables that are listed in `without`.
        """
        ...

    def deletion(self, row: Row) -> Deletion:
        """Returns what `delete` would delete or change."""
        ...

    def insert(self, row: Row) -> None:
        """Writes a copy of the columns of another database's row."""
        ...

    def claim(self, row: Row, owner: str, name: str, old: str | None) -> None:
        """Calls `Claims.change` with one of the row's `names` as new. Raises `NameRefused`."""
        ...

    def delete(self, row: Row) -> None:
        """Deletes the row with its claims, as the application would."""
        ...


def move(
    source: Place[Row],
    target: Place[Row],
    copy: Callable[[Row], object] | None,
    drop: Collection[str],
) -> Row:
    """Moves a row, and returns it as the target has it. If it is there already, that one counts.

    Args:
        source: The database that has the row.
        target: The database that is to have it.
        copy: Writes the row, and those that belong to it, in the target's transaction. None:
            only the row's columns are copied.
        drop: The names of the tables whose dependent rows need no copy.

    Raises:
        InvalidRequest: Both databases are the same, neither has the row, their rows share no name,
            `copy` did not write it or one of its names, or dependent rows have no copy. Nothing
            was changed.
        Exception: An error of a database or of the registry. One database or both have the row.

    Retry: safe, and needed after any error or crash, to remove the original.
    """
    if source.database == target.database:
        raise InvalidRequest(f"the row is in {source.database} already; give another database")
    with source.transaction():
        original = source.lock(wait=True)
        dependents = None if original is None else _deletable(source, original)
        to_copy = dependents.missing_in(None) if dependents else Counter()
        leaving = set() if original is None else source.names(original)
        kept = source.names(original, drop) if drop and original is not None else leaving
        with target.transaction(), copying(source.database, target.database, leaving) as unclaimed:
            # A move in the other direction would hold this lock, and wait for the original's.
            moved = target.lock(wait=False)
            are_both_there = moved is not None and original is not None
            if moved is None and original is not None:
                if copy is None:
                    _require_copies(to_copy, drop, target.database)
                (copy or target.insert)(original)
                moved = target.lock(wait=False)
            if moved is None:
                raise InvalidRequest(
                    f"neither {source.database} nor {target.database} has the row to move"
                    if original is None
                    else f"copy did not write the row to {target.database}; it must keep the owner"
                )
            arrived = target.names(moved)
            if are_both_there and (leaving or arrived) and leaving.isdisjoint(arrived):
                raise InvalidRequest(
                    f"{target.database} has a row of this owner with other names, which may not be "
                    f"a copy of that in {source.database}; compare them, and delete the wrong one"
                )
            if dependents and to_copy.keys() - set(drop):
                copies = Dependents(target.reader, target.deletion(moved))
                _require_copies(dependents.missing_in(copies), drop, target.database)
            if not are_both_there and (lost := sorted(name for _, name in kept - arrived)):
                raise InvalidRequest(
                    f"the copy in {target.database} lacks the names {str(lost[:5])[1:-1]}, so the "
                    "move would release them; the function copy must keep each name and its owner"
                )
            # The registry may not know a copy that is older than a restore, or that bypassed it.
            for owner, name in sorted(unclaimed & arrived):
                try:
                    target.claim(moved, owner, name, old=None)
                except NameRefused:  # it does know the copy, or else this is refused, too
                    target.claim(moved, owner, name, old=name)
        if original is not None and dependents:
            dependents.delete_unknown()
            source.delete(original)
    return moved


def _deletable(source: Place[Row], original: Row) -> Dependents:
    """Locks the rows that depend on the original. Raises an error if they cannot be deleted."""
    dependents = Dependents(source.reader, source.deletion(original))
    unknown = dependents.unknown()
    if named := Counter({key: unknown[key] for key in unknown if source.has_names(key)}):
        raise InvalidRequest(
            f"rows of {listed(named)} depend on this row and can have names, which only a cascade "
            "of the models would release; add that cascade, or move or delete those rows first"
        )
    dependents.try_deleting_unknown()
    return dependents


def _require_copies(missing: Counter[str], drop: Collection[str], target: str) -> None:
    if lost := Counter({table: missing[table] for table in missing if table not in drop}):
        raise InvalidRequest(
            f"rows of {listed(lost)} depend on this row, and have no copy in {target}; write them "
            "there in the function copy, with their values unchanged, or give them up with "
            f"drop={sorted(lost)}"
        )


def overwriting(table: str, number: object, target: str) -> str:
    """Returns the message for a copy that keeps an automatic key, which another row has there."""
    return (
        f"copy would overwrite another row: the row of {table} with the number {number} in "
        f"{target}. Each database chooses its own numbers, so write the copy without its number"
    )


def listed(rows: Counter[str]) -> str:
    """Returns tables with their numbers of rows, for a message."""
    return ", ".join(f"{table} ({counted(rows[table], 'row')})" for table in sorted(rows))
