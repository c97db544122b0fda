"""Explores every order of failovers, restores, copies and sweeps, within small bounds.

The first model asks the real rules in `core/labels.py` who has a label. The second follows the rows
of two databases while one loses commits. Without any one of its rules, each model finds a fault.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from namestore.core.commands import ServerState
from namestore.core.labels import admits, after_report, is_in_doubt
from namestore.core.values import Holder


def first_fault(start: Any, steps: Callable[[Any], Iterator[Any]], kind: str) -> str:
    """Visits all states. A step yields a state, or the name of a fault. An empty `kind` is any."""
    seen, waiting = {start}, deque([start])
    while waiting:
        for after in steps(state := waiting.popleft()):
            if isinstance(after, str):
                if kind in ("", after):
                    return f"{after}: {state}"
            elif after not in seen:
                seen.add(after)
                waiting.append(after)
    return ""


# -- which server has the label -----------------------------------------------------------------

# It assumes that production reports between two mishaps, and that it is not silent while a clone is
# younger than two reports. docs/guarantees.md states that limit.


class Server(NamedTuple):
    identity: str
    ticket: int = 1
    timeline: int = 1
    address: str = "a"
    previous: str = ""


class Fleet(NamedTuple):
    hosts: tuple[str, ...]
    holder: Holder
    production: Server
    copy: Server | None = None
    backup: Holder | None = None
    closure: int = 0
    shown: int = 1  # the highest ticket that production has shown
    has_reported: bool = True  # production, since the registry was restored
    mishaps: int = 3


def reported(s: Fleet, who: str, is_silent: bool, without: str) -> Fleet:
    server: Server = getattr(s, who)
    state = ServerState(
        {"tickets": 0, "more than silence": 99}.get(without, server.ticket),
        0 if without == "timelines" else server.timeline,
        "" if without == "the agent's URL" else server.previous,
        server.address if s.hosts else "localhost",
        () if without == "hosts" else s.hosts,
    )
    holder = replace(s.holder, ticket=1, arrived_with=None) if without == "tickets" else s.holder
    closure = 0 if without == "doubt" else s.closure
    is_silent = is_silent or without == "silence"
    holder = after_report(
        holder, (), server.identity, state, now_ms=0, is_silent=is_silent, closure=closure
    )
    if who == "production":
        s = s._replace(shown=max(s.shown, server.ticket), has_reported=True)
    if admits(holder, server.identity):
        is_frozen = is_in_doubt(holder, closure) and without != "frozen tickets"
        server = server._replace(
            ticket=server.ticket if is_frozen else 50, previous=server.identity
        )
    return ranked(s._replace(holder=holder, **{who: server}))


def ranked(s: Fleet) -> Fleet:
    """Only the order of tickets matters, so there are finitely many states."""
    parts = s.holder, s.production, s.copy, s.backup
    last = [each.arrived_with[1] for each in (s.holder, s.backup) if each and each.arrived_with]
    rank = sorted({0, s.shown, *last, *(each.ticket for each in parts if each)}).index

    def with_ranks(holder: Holder) -> Holder:
        shown = holder.arrived_with and (holder.arrived_with[0], rank(holder.arrived_with[1]))
        return replace(holder, ticket=rank(holder.ticket), arrived_with=shown)

    return s._replace(
        holder=with_ranks(s.holder),
        backup=s.backup and with_ranks(s.backup),
        production=s.production._replace(ticket=rank(s.production.ticket)),
        copy=s.copy and s.copy._replace(ticket=rank(s.copy.ticket)),
        shown=rank(s.shown),
    )


def mishaps(s: Fleet, without: str) -> Iterator[Fleet]:
    old, s = s.production, s._replace(mishaps=s.mishaps - 1)
    started = old._replace(identity=f"db/{s.mishaps}")
    promoted = started._replace(timeline=old.timeline + 1)
    for previous in (old.previous, ""):  # the agents keep running, or end too
        yield s._replace(production=started._replace(previous=previous))
        for ticket, copy in product((0, old.ticket), (s.copy, old)) if s.hosts else ():
            address = "b" if old.address == "a" else "a"
            standby = promoted._replace(ticket=ticket, address=address, previous=previous)
            yield s._replace(production=standby, copy=copy)
    yield s._replace(production=promoted._replace(ticket=0))  # a recovery
    for clone in (started, promoted):
        yield s._replace(copy=clone._replace(address="staging", previous=""))
    dump = "db/dump" if without == "the database's identity" else "dump/1"
    yield s._replace(copy=old._replace(identity=dump))  # an agent's URL may even lead to it
    if s.copy:
        yield s._replace(copy=s.copy._replace(identity=f"{s.copy.identity}-restarted"))
    if s.backup and not s.closure and not is_young(s):
        yield s._replace(holder=s.backup, backup=None, closure=10 - s.mishaps, has_reported=False)


def is_young(s: Fleet) -> bool:
    return s.copy is not None and s.copy.ticket >= s.shown


def fleet_steps(s: Fleet, without: str) -> Iterator[Fleet | str]:
    holds = admits(s.holder, s.production.identity)
    for is_silent in (False, True):
        yield reported(s, "production", is_silent, without)
        if s.copy and not (is_silent and is_young(s) and s.copy.address == "staging"):
            after = reported(s, "copy", is_silent, without)
            gains = admits(after.holder, s.copy.identity) and not admits(s.holder, s.copy.identity)
            # A former primary that is back before its successor has reported is simply the primary.
            is_back = not holds and s.copy.address != "staging" and is_last_primary(s)
            if not (gains and is_back):
                yield "a copy gets the label" if gains and s.has_reported else after
    later = s
    for _ in range(2):  # a copy that a restored registry takes for the holder keeps reporting
        is_busy = s.copy and not s.has_reported and admits(later.holder, s.copy.identity)
        later = reported(later, "production", not is_busy, without)
    if not admits(later.holder, s.production.identity):
        yield "production needs a person"
    if holds and s.has_reported:
        yield s._replace(closure=0) if s.closure else s._replace(backup=s.backup or s.holder)
        if s.mishaps and (s.closure or s.production.ticket > s.shown):
            yield from mishaps(s, without)


def is_last_primary(s: Fleet) -> bool:
    return bool(
        s.has_reported and s.copy and s.copy.timeline == s.production.timeline - 1 and is_young(s)
    )


@pytest.mark.parametrize(
    ("without", "fault"),
    (
        ("", ""),
        ("the database's identity", "a copy gets the label"),
        ("silence", "a copy gets the label"),
        ("more than silence", "a copy gets the label"),
        ("timelines", "a copy gets the label"),
        ("tickets", "production needs a person"),
        ("the agent's URL", "production needs a person"),
        ("hosts", "production needs a person"),
        ("doubt", "production needs a person"),
        ("frozen tickets", "a copy gets the label"),
    ),
)
def test_production_has_the_label_and_needs_no_person(without: str, fault: str) -> None:
    found = ""
    for hosts in ((), ("a", "b")):
        start = Fleet(hosts, Holder("db/first", 1), Server("db/first"))
        found = found or first_fault(start, partial(fleet_steps, without=without), fault)
    assert found.partition(":")[0] == fault, found


# -- lost commits -------------------------------------------------------------------------------

# A claim with its commit and its settle is one step; `test_claims_protocol.py` takes it apart. The
# policy has no hold-back. The owners 0 and 1 live in eu, and US in another database.

US = 2
Rows = frozenset[tuple[str, int]]  # each is a name and its owner
NONE: Rows = frozenset()


class Site(NamedTuple):
    rows: Rows = frozenset({("x", 0)})
    records: Rows = rows
    evidence: Rows = NONE
    closed: frozenset[str] = frozenset()  # to other databases than eu
    unread: Rows = NONE  # the changes of eu after its position
    older: Rows = NONE  # those of them from before its server got the label
    disk: tuple[Rows, Rows] | None = None  # another copy of `rows` and `unread`
    doomed: Rows = NONE  # the agent has seen that they are gone, and will release them
    is_hidden: bool = False  # the agent cannot see the rows, and does not know that
    has_lost: bool = False
    events: int = 5


def recorded(s: Site, records: Rows, without: str) -> Site:
    own = frozenset(row for row in records ^ s.records if row[1] != US)
    return s._replace(
        records=records,
        evidence=s.evidence | own,
        unread=s.unread | own,
        disk=s.disk and (s.disk[0], s.disk[1] | own),
        doomed=s.doomed if without == "the fence of a release" else s.doomed - own,
    )


def may_take(s: Site, name: str, owner: int, without: str) -> bool:
    is_closed = name in s.closed and (owner == US or without == "freeing in its database")
    return name not in dict(s.records) and not is_closed


def events(s: Site, without: str) -> Iterator[Site]:
    s = s._replace(events=s.events - 1)
    for owner, name in product((0, 1, US), ("", "x", "y")):
        old, new = {row for row in s.rows if row[1] == owner}, {(name, owner)} if name else set()
        if old != new and (not name or may_take(s, name, owner, without)):
            yield recorded(s._replace(rows=s.rows - old | new), s.records - old | new, without)
    if s.disk:
        own = frozenset(row for row in s.rows if row[1] != US)
        unread = s.unread if without == "a position in the database" else s.disk[1]
        # The former server keeps its disk, so a person can undo this.
        yield s._replace(
            rows=s.rows - own | s.disk[0],
            unread=unread,
            older=unread,
            disk=(own, s.unread),
            doomed=s.doomed if without == "fencing the former server" else NONE,
            has_lost=True,
        )
        if without == "fencing copies":  # staging deletes its users
            yield recorded(s, s.records - s.disk[0], without)


def sweeps(s: Site, without: str) -> Iterator[Site | str]:
    for row in s.doomed:  # another agent may have done the same meanwhile
        after = recorded(s._replace(doomed=NONE), s.records - {row}, without)
        if without != "closing":
            after = after._replace(closed=s.closed | {row[0]})
        if row in s.rows:
            yield "a live name is freed"
        elif may_take(after, row[0], US, without):
            yield "the former server's name is open to all"
        elif row[0] not in dict(after.records) and not may_take(after, row[0], 1, without):
            yield "the sign-up cannot be repeated"
        yield after
        if without == "the fence of a release":
            yield after._replace(doomed=s.doomed)
    for row in s.unread - s.doomed:
        done, is_seen = s._replace(unread=s.unread - {row}, older=s.older - {row}), row in s.rows
        is_seen = is_seen and not s.is_hidden
        may_release = without != "releasing" and (row in s.older or without == "a takeover first")
        if is_seen and row not in s.records:
            is_known = row in s.evidence and without != "evidence"
            is_granted = is_known or row[0] not in dict(s.records)
            yield recorded(done, s.records | {row}, without) if is_granted else done
        elif not is_seen and row in s.records and may_release:
            yield s._replace(doomed=frozenset({row}))
        else:
            yield done


def site_steps(s: Site, without: str) -> Iterator[Site | str]:
    if s.rows - s.records and not (s.unread and s.has_lost):
        yield "a row lacks its name"
    if s.records - s.rows and not s.unread:
        yield "a name has no row"
    yield from sweeps(s, without)
    if s.events:
        yield from events(s, without)
    if not s.disk and not s.is_hidden:
        yield s._replace(disk=(frozenset(row for row in s.rows if row[1] != US), s.unread))
        yield s._replace(is_hidden=True)


@pytest.mark.parametrize(
    ("without", "fault"),
    (
        ("", ""),
        ("fencing copies", "a row lacks its name"),
        ("a position in the database", "a row lacks its name"),
        ("evidence", "a row lacks its name"),
        ("releasing", "a name has no row"),
        ("a takeover first", "a live name is freed"),
        ("the fence of a release", "a live name is freed"),
        ("fencing the former server", "a live name is freed"),
        ("closing", "the former server's name is open to all"),
        ("freeing in its database", "the sign-up cannot be repeated"),
    ),
)
def test_sweeps_make_rows_and_names_agree_after_lost_commits(without: str, fault: str) -> None:
    found = first_fault(Site(), partial(site_steps, without=without), fault)
    assert found.partition(":")[0] == fault, found
