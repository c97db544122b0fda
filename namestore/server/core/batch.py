"""Grants the names of a register command together, as far as they cannot conflict.

This is the hot path. A command has up to 1,000 names, and most are new: the state has nothing under
them, or under the *unique keys* by which a policy finds look-alikes. Such names need none of the
rules in `conflicts`. So this module reads their keys in a few calls, and builds their records
column by column, with loops that run in C.

All other names are *doubtful*, and `register` decides them one by one. A doubtful name may still be
granted. Names get their revisions in the order of the command, so it is cut into *runs* of
positions. If only c is doubtful among a, b, c, d and e, the runs are (a, b), (c) and (d, e).

Invariant: granting a run of names stores the same bytes, and gives the same outcomes, as deciding
them one by one.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import compress, count, cycle, pairwise, repeat, starmap
from typing import Any

from namestore.server.core import keys
from namestore.server.core.commands import (
    PERMANENT,
    Register,
    RequestedName,
    columns,
    requested_names,
    subset,
)
from namestore.server.core.idempotency import are_new, fingerprint_of_request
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

# An endless column for each field of `Record` that has a default. Those fields come last.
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
        """Finds the doubtful names of the command. It only reads the state."""
        self._txn = txn
        self._command = command
        self._name_keys = keys.name_keys(command.names)
        self._doubtful: set[int] = set()  # positions in the command
        # A name is doubtful if it has a record already, or occurs twice in the command.
        self._doubt_used(self._name_keys, range(len(command.names)))
        # The unique keys of each name; None if it was checked under an outdated policy.
        self._unique_keys: Sequence[tuple[UniqueKey, ...] | None] = [()] * len(command.names)
        # Two parallel lists, with an item for each unique key of each name: the key under which the
        # state stores that unique key, and the position of the name in the command.
        self._index_state_keys: list[bytes] = []
        self._index_positions: list[int] = []
        if txn.namespace_count:  # some namespace has a policy
            self._apply_policies()
        if txn.may_hold_back:  # a name is also doubtful if it is held back for its last owner
            self._doubt_used(keys.held_back_keys(command.names), range(len(command.names)))
        if command.adopted:
            # The command registers the names of existing rows. If that is done a second time for a
            # table, every name is held and so doubtful. Read their records now in one call, so that
            # `register` need not read them one by one.
            txn.prefetch(self._name_keys[position] for position in sorted(self._doubtful))

    def runs(self) -> Iterator[range]:
        """Divides the positions of the names, so that each doubtful name is a run of its own."""
        after = [position + 1 for position in self._doubtful]
        cuts = {0, len(self._command.names), *self._doubtful, *after}
        return starmap(range, pairwise(sorted(cuts)))

    def grant(self, run: range) -> list[Outcome]:
        """Grants all names at the positions `run`, and returns their outcomes.

        It changes nothing and returns an empty list if any of the names is doubtful, may belong to
        a retried request, or may exceed a limit. The caller must then decide the names one by one.
        """
        if not self._doubtful.isdisjoint(run):
            return []
        txn, command = self._txn, subset(self._command, run)
        namespaces = keys.count_by_namespace(command.names)
        if not are_new(txn, command) or self._exceeds_limits(command, namespaces):
            return []
        first_revision = txn.revision + 1
        records = self._records(command, run, namespaces)
        encoded = list(map(encode, records))
        txn.put_many(self._name_keys[run.start : run.stop], encoded)
        txn.add_registered(encoded)  # one event, and so one revision, for each name
        self._index_keys(run)
        enter_indexes(txn, records)
        for namespace, added in namespaces.items():
            txn.count_names(namespace, added)
        return list(map(Outcome, repeat(Verdict.GRANTED), count(first_revision), records))

    # -- doubts ----------------------------------------------------------------------------------

    def _apply_policies(self) -> None:
        """Finds the unique keys of the names, and doubts those that a policy may refuse."""
        names = self._command.names
        # A *judgement* is the result of checking a name under one policy, which the receiving node
        # has done. The command has a tuple of judgements for each name, or a single tuple for all
        # names, which `cycle` below repeats. If it has none, each name gets an empty tuple.
        judgements = self._command.judgements or ((),)
        counts = keys.count_by_namespace(names)
        if len(counts) == 1:  # the usual case, which need not split each name again
            namespaces = [namespace_of(names[0])] * len(names)
        else:
            namespaces = [namespace_of(name) for name in names]
        versions = {namespace: self._txn.namespace(namespace).versions for namespace in counts}
        versions_of_names = map(versions.__getitem__, namespaces)
        self._unique_keys = list(map(checked_keys, versions_of_names, cycle(judgements)))
        for position, unique_keys, judged in zip(count(), self._unique_keys, cycle(judgements)):
            # `unique_keys` is None if the name was checked under an outdated policy. A name that
            # the policy refuses is doubtful too: only a row that has it, or had it last, may take
            # it. The node sets `is_refused` in all judgements of a name or in none.
            if unique_keys is None or (judged and judged[0].is_refused):
                self._doubtful.add(position)
            for kind, key in unique_keys or ():
                self._index_state_keys.append(keys.unique_key(kind, namespaces[position], key))
                self._index_positions.append(position)
        self._doubt_used(self._index_state_keys, self._index_positions)

    def _doubt_used(self, state_keys: Sequence[bytes], positions: Sequence[int]) -> None:
        """Doubts each name whose key has a value in the state, or is the key of another name too.

        `state_keys[i]` belongs to the name at `positions[i]`.
        """
        values = self._txn.get_many(state_keys)
        if values.count(None) < len(values):
            self._doubtful.update(compress(positions, [value is not None for value in values]))
        if len(set(state_keys)) < len(state_keys):
            uses = Counter(state_keys)
            self._doubtful.update(compress(positions, [uses[key] > 1 for key in state_keys]))

    def _exceeds_limits(self, command: Register, namespaces: dict[str, int]) -> bool:
        """Returns whether granting all names would exceed the limit of a namespace or an owner.

        `namespaces` maps each namespace to its number of names in `command`. `is_full` and
        `owner_limit_reached` tell whether one more name fits after a given number of others, so
        they get `added - 1`. They expect a name but use only its namespace, so "user:" is enough.
        """
        txn = self._txn
        if not txn.namespace_count:  # no namespace has a policy
            return False
        if any(is_full(txn, f"{namespace}:", added - 1) for namespace, added in namespaces.items()):
            return True
        if not any(txn.namespace(namespace).limits_owners for namespace in namespaces):
            return False
        # The number of names by namespace and owner. `cycle` repeats an owner that all names have.
        added_counts = Counter(zip(map(namespace_of, command.names), cycle(command.owners)))
        txn.prefetch(starmap(keys.owner_count_key, added_counts))
        return any(
            owner_limit_reached(txn, f"{namespace}:", owner, added - 1)
            for (namespace, owner), added in added_counts.items()
        )

    # -- granting --------------------------------------------------------------------------------

    def _records(self, command: Register, run: range, namespaces: Iterable[str]) -> list[Record]:
        """Builds and returns a `Record` for each name of a run. It stores nothing.

        For speed, it does not loop over the names. It builds one *column* for each field of
        `Record`: an iterable with that field's value for the first name, the second name, and so
        on. The last line then calls `Record` with one value from each column. Some columns are
        endless, but `map` stops at the end of the shortest.

        Args:
            command: The part of the whole command that has only the names of the run.
            run: The positions of those names in the whole command.
            namespaces: The namespaces of those names.
        """
        txn = self._txn
        policies = {namespace: txn.namespace_of(f"{namespace}:") for namespace in namespaces}
        # The column of each field. A later entry replaces an earlier entry for the same field.
        column_of: dict[str, Iterable[Any]] = {
            **_RECORD_DEFAULTS,
            # The columns that the request provides, such as `name` and `owner`. Some, such as
            # `ttl_ms`, are not fields of `Record`, and the last line ignores them.
            **dict(zip(RequestedName.__struct_fields__, columns(command), strict=True)),
            "create_revision": count(txn.revision + 1),
            "mod_revision": count(txn.revision + 1),
            "create_time_ms": repeat(txn.time_ms),
            "keys": self._unique_keys[run.start : run.stop],
        }
        # A policy may limit the number of each owner's names, or keep an index of names by owner. A
        # record has a flag for each, which is true if its namespace has such a policy.
        if counted := {namespace for namespace in policies if policies[namespace].limits_owners}:
            column_of["counts_for_owner"] = _are_in(command.names, counted, policies)
        if indexed := {namespace for namespace in policies if policies[namespace].indexes_owners}:
            column_of["indexed_by_owner"] = _are_in(command.names, indexed, policies)
        if command.ttls_ms:  # some names are reservations, which expire unless they are confirmed
            requests = list(requested_names(command))
            column_of["expire_time_ms"] = column_of["granted_until_ms"] = [
                expiry_ms(txn, policies[namespace_of(request.name)], request.ttl_ms)
                for request in requests
            ]
            # To recognize a retry, the registry compares a request with the record's fields. But a
            # record does not store the requested `ttl_ms`. So a reservation stores a fingerprint (a
            # hash) of its whole request, and a permanent name needs none.
            column_of["fingerprint"] = [
                b"" if request.ttl_ms == PERMANENT else fingerprint_of_request(request)
                for request in requests
            ]
        return list(map(Record, *[column_of[field] for field in Record.__struct_fields__]))

    def _index_keys(self, run: range) -> None:
        """Makes the unique keys of a run lead to their names. No other name has them."""
        positions, names = self._index_positions, self._command.names
        start, stop = bisect_left(positions, run.start), bisect_left(positions, run.stop)
        holders = [names[position].encode() for position in positions[start:stop]]
        self._txn.put_many(self._index_state_keys[start:stop], holders)


def _are_in(names: Sequence[str], chosen: set[str], namespaces: Collection[str]) -> Iterable[bool]:
    """Whether each name is in a `chosen` namespace. `namespaces` has those of all the names."""
    if len(chosen) == len(namespaces):
        return repeat(True)
    return [namespace_of(name) in chosen for name in names]
