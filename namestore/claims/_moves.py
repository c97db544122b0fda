"""Moves a row with its names to another database, for any framework; see docs/claims.md.

A move is a copy and then an ordinary deletion. In between, the registry keeps the row's names for
both databases, so a process can die at any step.

Invariant: the original is deleted only under its lock, and only after its copy has committed.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Protocol, TypeVar

from namestore.claims import copying
from namestore.errors import InvalidRequest, NameRefused

__all__ = ["Place", "move"]

Row = TypeVar("Row")


class Place(Protocol[Row]):
    """One database, and the row that may be in it."""

    @property
    def database(self) -> str:
        """The database's name in the registry."""
        ...

    def transaction(self) -> AbstractContextManager[object]:
        """Begins a transaction that really commits at its end, and then settles its claims."""
        ...

    def lock(self, *, wait: bool) -> Row | None:
        """Locks and reads the row. Without `wait`, it raises an error if the row is locked."""
        ...

    def names(self, row: Row) -> set[tuple[str, str]]:
        """Returns the owner and the name for each name that deleting the row would give up."""
        ...

    def claim(self, row: Row, owner: str, name: str, old: str | None) -> None:
        """Calls `Claims.change` with one of the row's `names` as new. Raises `NameRefused`."""
        ...

    def delete(self, row: Row) -> None:
        """Deletes the row with its claims, as the application would."""
        ...


def move(source: Place[Row], target: Place[Row], copy: Callable[[Row], object]) -> Row:
    """Moves a row, and returns it as the target has it. If it is there already, that one counts.

    Args:
        source: The database that has the row.
        target: The database that is to have it.
        copy: Writes the row, and those that belong to it, in the target's transaction.

    Raises:
        InvalidRequest: Both databases are the same, neither has the row, their rows share no name,
            or `copy` did not write it. Nothing was changed.
        Exception: An error of a database or of the registry. One database or both have the row.

    Retry: safe, and needed after any error or crash, to remove the original.
    """
    if source.database == target.database:
        raise InvalidRequest(f"the row is in {source.database} already; give another database")
    with source.transaction():
        original = source.lock(wait=True)
        leaving = set() if original is None else source.names(original)
        with target.transaction(), copying(source.database, target.database, leaving) as unclaimed:
            # A move in the other direction would hold this lock, and wait for the original's.
            moved = target.lock(wait=False)
            are_both_there = moved is not None and original is not None
            if moved is None and original is not None:
                copy(original)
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
            # The registry may not know a copy that is older than a restore, or that bypassed it.
            for owner, name in sorted(unclaimed & arrived):
                try:
                    target.claim(moved, owner, name, old=None)
                except NameRefused:  # it does know the copy, or else this is refused, too
                    target.claim(moved, owner, name, old=name)
        if original is not None:
            source.delete(original)
    return moved
