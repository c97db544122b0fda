"""Grants the names of a register command together, as far as they cannot conflict.

Most names are new: the state has nothing under them or their unique keys. They need none of the
rules in `conflicts`, which decide only the other, doubtful names.

Invariant: granting a run of names stores the same bytes, and gives the same outcomes, as deciding
them one by one.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import compress, count, cycle, pairwise, repeat, starmap
from typing import Any

from namestore.server.core import keys
from namestore.server.core.commands import PERMANENT, Register, RequestedName, columns, picked, rows
from namestore.server.core.idempotency import are_new, asked_by
from namestore.server.core.keys import namespace_of
from namestore.server.core.lifecycle import (
    checked_keys,
    enter_indexes,
    expiry_ms,
    is_full,
    owner_limit_reached,
)
from namestore.server.core.transaction import Transaction
from namestore.server.core.values import Outcome, Record, UniqueKey, Verdict, encode

_RECORD_DEFAULTS = {
    field: repeat(default)
    for field, default in zip(
        reversed(Record.__struct_fields__), reversed(Record.__struct_defaults__), strict=False
    )
}


class Batch:
    """The names of one register command, with the keys of the state that they need.

    Create it just before the command is decided. It reads those keys in a few calls to the store.
    """

    def __init__(self, txn: Transaction, command: Register) -> None:
        self._txn = txn
        self._command = command
        self._name_keys = keys.name_keys(command.names)
        self._doubtful: set[int] = set()
        self._doubt_used(self._name_keys, range(len(command.names)))
        # The unique keys of each name; None if it was checked under an outdated policy.
        self._own_keys: Sequence[tuple[UniqueKey, ...] | None] = [()] * len(command.names)
        # The keys of the state for all unique keys, and the position of the name of each.
        self._index: list[bytes] = []
        self._index_places: list[int] = []
        if txn.namespace_count:
            self._apply_policies()
        if txn.may_hold_back:
            self._doubt_used(keys.held_back_keys(command.names), range(len(command.names)))
        if command.adopted:  # a second reconciling finds every name
            txn.prefetch(self._name_keys[place] for place in sorted(self._doubtful))

    def runs(self) -> Iterator[range]:
        """Divides the positions of the names, so that each doubtful name is a run of its own."""
        after = [place + 1 for place in self._doubtful]
        cuts = {0, len(self._command.names), *self._doubtful, *after}
        return starmap(range, pairwise(sorted(cuts)))

    def grant(self, run: range) -> list[Outcome]:
        """Grants all names at these positions and returns their outcomes.

        Does nothing and returns no outcomes if a name is doubtful, may have been requested before,
        or may exceed a limit.
        """
        if not self._doubtful.isdisjoint(run):
            return []
        txn, command = self._txn, picked(self._command, run)
        namespaces = keys.count_by_namespace(command.names)
        if not are_new(txn, command) or self._exceeds_limits(command, namespaces):
            return []
        first = txn.revision + 1
        records = self._records(command, run, namespaces)
        encoded = list(map(encode, records))
        txn.put_many(self._name_keys[run.start : run.stop], encoded)
        txn.add_registered(encoded)
        self._index_keys(run)
        enter_indexes(txn, records)
        for namespace, added in namespaces.items():
            txn.count_names(namespace, added)
        return list(map(Outcome, repeat(Verdict.GRANTED), count(first), records))

    # -- doubts ----------------------------------------------------------------------------------

    def _apply_policies(self) -> None:
        """Finds the unique keys of the names, and doubts those that a policy may refuse."""
        names, judgements = self._command.names, self._command.judgements or ((),)
        counts = keys.count_by_namespace(names)
        namespaces = [*counts] * len(names) if len(counts) == 1 else [*map(namespace_of, names)]
        versions = {each: self._txn.namespace(each).versions for each in counts}
        self._own_keys = list(
            map(checked_keys, map(versions.__getitem__, namespaces), cycle(judgements))
        )
        for place, own, judged in zip(count(), self._own_keys, cycle(judgements)):
            if own is None or (judged and judged[0].is_refused):
                self._doubtful.add(place)
            for kind, key in own or ():
                self._index.append(keys.unique_key(kind, namespaces[place], key))
                self._index_places.append(place)
        self._doubt_used(self._index, self._index_places)

    def _doubt_used(self, wanted: Sequence[bytes], places: Sequence[int]) -> None:
        """Doubts the names whose key has a value, or occurs twice. `places` are their positions."""
        values = self._txn.get_many(wanted)
        if values.count(None) < len(values):
            self._doubtful.update(compress(places, [value is not None for value in values]))
        if len(set(wanted)) < len(wanted):
            uses = Counter(wanted)
            self._doubtful.update(compress(places, [uses[key] > 1 for key in wanted]))

    def _exceeds_limits(self, command: Register, namespaces: dict[str, int]) -> bool:
        txn = self._txn
        if not txn.namespace_count:
            return False
        if any(is_full(txn, f"{each}:", added - 1) for each, added in namespaces.items()):
            return True
        if not any(txn.namespace(each).limits_owners for each in namespaces):
            return False
        owners = Counter(zip(map(namespace_of, command.names), cycle(command.owners)))
        txn.prefetch(starmap(keys.owner_count_key, owners))
        return any(
            owner_limit_reached(txn, f"{namespace}:", owner, added - 1)
            for (namespace, owner), added in owners.items()
        )

    # -- granting --------------------------------------------------------------------------------

    def _records(self, command: Register, run: range, namespaces: Iterable[str]) -> list[Record]:
        """Creates the records of a run, column by column. `command` has only its names."""
        txn = self._txn
        spaces = {each: txn.namespace_of(f"{each}:") for each in namespaces}
        fields: dict[str, Iterable[Any]] = {
            **_RECORD_DEFAULTS,
            **dict(zip(RequestedName.__struct_fields__, columns(command), strict=True)),
            "create_revision": count(txn.revision + 1),
            "mod_revision": count(txn.revision + 1),
            "create_time_ms": repeat(txn.time_ms),
            "keys": self._own_keys[run.start : run.stop],
        }
        if counted := {each for each, space in spaces.items() if space.limits_owners}:
            fields["counts_for_owner"] = _are_in(command.names, counted, spaces)
        if indexed := {each for each, space in spaces.items() if space.indexes_owners}:
            fields["indexed_by_owner"] = _are_in(command.names, indexed, spaces)
        if command.ttls_ms:
            many = list(rows(command))
            fields["expire_time_ms"] = fields["granted_until_ms"] = [
                expiry_ms(txn, spaces[namespace_of(each.name)], each.ttl_ms) for each in many
            ]
            fields["fingerprint"] = [
                b"" if each.ttl_ms == PERMANENT else asked_by(each) for each in many
            ]
        return list(map(Record, *[fields[field] for field in Record.__struct_fields__]))

    def _index_keys(self, run: range) -> None:
        """Makes the unique keys of a run lead to their names. No other name has them."""
        places, names = self._index_places, self._command.names
        start, stop = bisect_left(places, run.start), bisect_left(places, run.stop)
        holders = [names[place].encode() for place in places[start:stop]]
        self._txn.put_many(self._index[start:stop], holders)


def _are_in(names: Sequence[str], some: set[str], every: Collection[str]) -> Iterable[bool]:
    """Whether each name is in `some` of the namespaces. `every` has those of all names."""
    if len(some) == len(every):
        return repeat(True)
    return [namespace_of(name) in some for name in names]
