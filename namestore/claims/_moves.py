"""Moves a row with its names to another database, for any framework; see docs/claims.md.

A move is a copy and then an ordinary deletion. In between, the registry keeps the row's names for
both databases, so a process can die at any step.

Invariants: the original is deleted only under its lock, and only after its copy has committed. A
row that depends on it is deleted only if it has an exact copy, or if the caller has given it up.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager, suppress
from typing import Any, NamedTuple, Protocol, TypeVar

from namestore.claims import copying
from namestore.claims._catalogue import Reader
from namestore.claims._copies import Copy, Numbers, prepare_deletion
from namestore.claims._dependents import Deletion, Dependents, Key
from namestore.claims._graph import Graph, Models
from namestore.claims._table import Undo
from namestore.core.names import counted
from namestore.errors import InvalidRequest, NameRefused

__all__ = ["Held", "Place", "listed", "move"]

Row = TypeVar("Row")


class Held(NamedTuple):
    """A name, with the framework's field and the key of the row that has it."""

    owner: str
    name: str
    field: Any
    key: Key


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

    def models(self) -> Models:
        """Returns what the models say about the tables."""
        ...

    def names(self, row: Row) -> list[Held]:
        """Returns the names that deleting the row would give up."""
        ...

    def deletion(self, row: Row) -> Deletion:
        """Returns what `delete` would delete or change."""
        ...

    def announce(self, held: Held) -> None:
        """Calls `Claims.choose` for a name of the source, if triggers will claim it here."""
        ...

    def claim(self, row: Row, held: Held, old: str | None) -> None:
        """Calls `Claims.change` with one of the row's `names` as new. Raises `NameRefused`."""
        ...

    def delete(self, row: Row, turn: Callable[[Key], int]) -> None:
        """Deletes the row with its claims, as the application would.

        `turn` is lower for a row than for the rows that it refers to.
        """
        ...


def move(source: Place[Row], target: Place[Row], numbers: Numbers, drop: Collection[str]) -> Row:
    """Moves a row, and returns it as the target has it.

    Args:
        source: The database that has the row.
        target: The database that gets the row.
        numbers: The target's numbers for the rows that do not move.
        drop: The names of the tables whose dependent rows need no copy.

    Raises:
        InvalidRequest: Both databases are the same, neither has the row, it cannot be copied
            exactly, or it differs from an earlier copy. Nothing was changed.
        Exception: An error of a database or of the registry. One database or both have the row.

    Retry: safe, and needed after any error or crash, to remove the original.
    """
    if source.database == target.database:
        raise InvalidRequest(f"the row is in {source.database} already; give another database")
    _check_numbers(numbers)
    with source.transaction():
        original = source.lock(wait=True)
        if original is None:
            with target.transaction():
                if (moved := target.lock(wait=False)) is not None:
                    return moved
            raise InvalidRequest(
                f"neither {source.database} nor {target.database} has the row to move"
            )
        dependents = _deletable(source, original, drop)
        graph = Graph(dependents, source.models(), drop)
        _check_drop(drop, dependents, graph.models)
        with suppress(Undo), source.reader.atomic():  # an error must come before the copy
            prepare_deletion(graph, dependents, source.reader)
            raise Undo
        leaving = source.names(original)
        names: dict[Key, list[Held]] = {row.key: [] for row in graph.rows}
        for held in leaving:
            names.get(dependents.key_of(held.key), []).append(held)
        block = copying(source.database, target.database, (each[:2] for each in leaving))
        with target.transaction(), block as unclaimed:
            # A move in the other direction would hold this lock, and wait for the original's.
            earlier = target.lock(wait=False)
            copy = Copy(graph, target.reader, target.models(), numbers)
            if earlier is None:
                moved = _write(target, copy, names, drop, unclaimed)
            else:
                moved = _accept(target, copy, earlier, drop, unclaimed)
        prepare_deletion(graph, dependents, source.reader)
        turns = {k: at for at, keys in enumerate(dependents.in_order(graph.opened)) for k in keys}
        source.delete(original, lambda key: turns[dependents.key_of(key)])
    return moved


def _check_numbers(numbers: object) -> None:
    if not isinstance(numbers, Mapping) or not all(
        isinstance(pairs, Mapping) and all(type(each) is int for each in (*pairs, *pairs.values()))
        for pairs in numbers.values()
    ):
        raise InvalidRequest("numbers must map integers for each table, as in {'boards': {3: 7}}")


def _check_drop(drop: Collection[str], dependents: Dependents, models: Models) -> None:
    """After a misspelling, the target would get rows that the caller wants deleted."""
    known = {*models.references, *(key.table.name for key in dependents.foreign_keys)}
    known |= {key.target.name for key in dependents.foreign_keys}
    known |= {each.target.name for own in models.references.values() for each in own}
    for name in drop:
        if name not in known:
            raise InvalidRequest(
                f"drop has {name!r}, but no related table has that name; give the table's name in "
                "the database, without its schema"
            )


def _deletable(source: Place[Row], original: Row, drop: Collection[str]) -> Dependents:
    """Locks the rows that depend on the original. Raises an error if they cannot be deleted."""
    dependents = Dependents(source.reader, source.deletion(original))
    unknown, staying = dependents.unknown(), dependents.staying()
    if named := Counter({key: unknown[key] for key in unknown if source.has_names(key)}):
        raise InvalidRequest(
            f"rows of {listed(named)} depend on this row and can have names, which only a cascade "
            "of the models would release; add that cascade, or move or delete those rows first"
        )
    if lost := Counter({key: staying[key] for key in staying if key not in drop}):
        raise InvalidRequest(
            f"rows of {listed(lost)} would stay in {source.database} and lose their reference; "
            f"change them first, or accept that with drop={sorted(lost)}"
        )
    return dependents


def _write(
    target: Place[Row],
    copy: Copy,
    names: Mapping[Key, list[Held]],
    drop: Collection[str],
    unclaimed: Collection[tuple[str, str]],
) -> Row:
    """Inserts the copy, reads it back, and claims its names."""

    def announce(row: Any) -> None:
        for held in names[row.key]:
            target.announce(held)

    copy.write(announce)
    moved = target.lock(wait=False)
    found = [] if moved is None else Dependents(target.reader, target.deletion(moved)).rows(drop)
    if (different := copy.differences(found)) or moved is None:
        raise InvalidRequest(
            f"the copy in {target.database} would differ from its original in "
            f"{', '.join(different)}; check the triggers and column types there"
        )
    arrived = {each[:2]: each for each in target.names(moved)}
    if changed := arrived.keys() ^ {each[:2] for row in names.values() for each in row}:
        raise InvalidRequest(
            f"the name {min(changed)[1]!r} would not be the same in both databases; move the row "
            "that is its owner or its scope instead"
        )
    for key in sorted(arrived.keys() & unclaimed):
        target.claim(moved, arrived[key], old=None)
    return moved


def _accept(
    target: Place[Row],
    copy: Copy,
    earlier: Row,
    drop: Collection[str],
    unclaimed: Collection[tuple[str, str]],
) -> Row:
    """Checks that the target's row is an exact copy. Nothing tells which side has changed."""
    found = Dependents(target.reader, target.deletion(earlier)).rows(drop)
    copy.recognise(found)
    if different := copy.differences(found):
        raise InvalidRequest(
            f"{target.database} has a row of this owner already, and the two differ in "
            f"{', '.join(different)}; compare them, and delete the row that you do not want"
        )
    # The registry may not know a copy that is older than a restore, or that bypassed it.
    for held in (each for each in target.names(earlier) if each[:2] in unclaimed):
        try:
            target.claim(earlier, held, old=None)
        except NameRefused:  # it does know the copy, or else this is refused, too
            target.claim(earlier, held, old=held.name)
    return earlier


def listed(rows: Counter[str]) -> str:
    """Returns tables with their numbers of rows, for a message."""
    return ", ".join(f"{table} ({counted(rows[table], 'row')})" for table in sorted(rows))
