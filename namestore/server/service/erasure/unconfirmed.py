"""Finds the past of the unconfirmed holdings of a person's names, whoever owned them.

Alice's sign-up rolls back, which uses up the id 36. Her second try gets the id 37. The past of her
address is now also under the owner eu.users.36, which no row has had, and which nobody would erase.

An *unconfirmed* holding is a claim that was rolled back, or a reservation that has ended: it has
expired, or was released, renamed or handed over. The history does not say so, but the record in the
holding's last event does. The registry keeps both for the same time.

Only Alice's own data leads to these holdings, so their steps must come before hers.

Invariants: a step lists a name together with its owner. SQLite can give the id 36 to Bob, and he
keeps all his other names and their past. An owner that has really had the name, or is about to get
it, keeps that name's whole past. No hold-back ends, or loses its owner.
"""

import sys
from collections import defaultdict
from collections.abc import Generator, Iterator, Mapping, Sequence

from namestore.server.core import keys
from namestore.server.core.commands import Erase
from namestore.server.core.erasure import name_of_holding, names_and_owners, renames_in
from namestore.server.core.queries import View, history
from namestore.server.core.values import (
    CHUNK_EVENTS_MAX,
    StoredHolding,
    decode_chunk,
    decode_held_back,
    decode_pending,
    decode_record,
    encode,
)
from namestore.server.service.erasure.histories import OwnedName, had_by_others
from namestore.server.service.erasure.person import ErasedPerson
from namestore.server.service.erasure.rows import Row, Texts, containing
from namestore.server.service.erasure.steps import steps_for_names


def unconfirmed_steps(
    view: View, person: ErasedPerson, own_names: Sequence[OwnedName], format_: int
) -> Iterator[tuple[str, Erase] | None]:
    """Yields the steps for the unconfirmed holdings of `own_names`, and None now and then.

    Each step comes after the erased owner that has had its name.
    """
    erased_owner_of = dict(own_names)
    holdings: dict[bytes, StoredHolding] = {}
    for name in (yield from had_by_others(view, erased_owner_of, person.named_owners)):
        for holding in (yield from _unconfirmed(view, person, name)):
            holdings[keys.holding_key(name, holding.end_revision)] = holding
    if not holdings:
        return

    wanted = {(name_of_holding(key), holding.owner) for key, holding in holdings.items()}
    texts = Texts(name.encode() for name, _ in wanted)
    for row in containing(texts, _rows_with_past(view, holdings)):
        yield None
        if row is None:
            continue
        by_erased_owner: dict[str, set[OwnedName]] = defaultdict(set)
        for name, owner in sorted(wanted.intersection(_names_in(*row))):
            by_erased_owner[erased_owner_of[name]].add((name, owner))
        for erased_owner, names in by_erased_owner.items():
            last_step = person.last_steps[erased_owner]
            steps = steps_for_names(last_step, row, names, format_, ends_hold_backs=False)
            yield from ((erased_owner, step) for step in steps)


def _unconfirmed(
    view: View, person: ErasedPerson, name: str
) -> Generator[None, None, list[StoredHolding]]:
    """Returns the holdings of a name that lose their past. Yields to offer pauses."""
    holdings = history(view, name, sys.maxsize)
    of_others = [holding for holding in holdings if holding.owner not in person.last_steps]
    # A reservation that was handed over has the `create_revision` of its heir's holding. If a
    # stranger has confirmed that holding, the reservation is a part of the stranger's past.
    staying = set()
    for holding in of_others:
        if not _has_ended_unconfirmed(view, holding):
            staying.add(holding.create_revision)
        yield None
    spared = {holding.owner for holding in of_others if holding.create_revision in staying}
    spared |= person.kept_owners | _present_owners(view, name)
    return [holding for holding in of_others if holding.owner not in spared]


def _has_ended_unconfirmed(view: View, holding: StoredHolding) -> bool:
    if holding.end_kind is None:
        return False
    ((key, value),) = _chunks(view, holding.end_revision, holding.end_revision)
    position = holding.end_revision - keys.read_number(key[1:])
    last_record = decode_record(decode_chunk(value).records[position])
    return last_record.pending or last_record.expire_time_ms > 0


def _present_owners(view: View, name: str) -> set[str]:
    """Returns the owners that hold or share a name, or have an open claim on it."""
    record, pending = view.get_many([keys.name_key(name), keys.pending_key(name)])
    rows = decode_record(record).rows if record else ()
    marks = decode_pending(pending).marks if pending else ()
    return {row.owner for row in rows} | {mark.owner for mark in marks}


def _rows_with_past(view: View, holdings: Mapping[bytes, StoredHolding]) -> Iterator[Row]:
    """Yields the rows that may have the past of some holdings, which are given by their keys.

    The step for a holding's last event deletes the holding, and with it the way to its other rows.
    So that event comes after those rows, and an interrupted erasure can be repeated.
    """
    yield from view.scan(keys.OUTCOME_PREFIX, keys.OUTCOME_PREFIX)
    yield from view.scan(keys.HELD_BACK_PREFIX, keys.HELD_BACK_PREFIX)
    last_key = b""
    for holding in sorted(holdings.values(), key=lambda holding: holding.create_revision):
        # A rename has two events: one just before the new holding, one just after the old holding.
        first, last = holding.create_revision - 1, holding.end_revision + 1
        for row in _chunks(view, first, last, after=last_key):
            last_key = row[0]
            yield row
    yield from ((key, encode(holding)) for key, holding in holdings.items())


def _chunks(view: View, first: int, last: int, after: bytes = b"") -> Iterator[Row]:
    """Yields the chunks that have the events from one revision to another, after a key."""
    start = max(keys.events_key(max(0, first - CHUNK_EVENTS_MAX + 1)), after + b"\0")
    for key, value in view.scan(start, keys.EVENTS_PREFIX):
        revision = keys.read_number(key[1:])
        if revision > last:
            return
        if revision >= first or revision + len(decode_chunk(value).kinds) > first:
            yield key, value


def _names_in(key: bytes, value: bytes) -> Iterator[tuple[str, str | None]]:
    """Yields the names in a row with their owners, and the names to which its renames lead.

    It leaves out the name of a hold-back, which must stay as it is.
    """
    if key[:1] == keys.HELD_BACK_PREFIX:
        hold_back = decode_held_back(value)
        yield hold_back.redirect, hold_back.owner
        return
    yield from names_and_owners(key, value)
    if key[:1] == keys.EVENTS_PREFIX:
        yield from ((name, owner) for _, name, owner in renames_in(decode_chunk(value)))
