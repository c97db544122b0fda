"""The parts of labels that need a clock or a restore: silence, opening, and the age of evidence."""

from __future__ import annotations

from itertools import product
from typing import Any

import pytest
from msgspec.structs import replace

from namestore.core import keys
from namestore.core.commands import (
    KeepEvents,
    Open,
    Release,
    Repair,
    ReplaceDatabase,
    ReportDatabase,
    ServerState,
    Wanted,
    register,
)
from namestore.core.values import Comparison, Outcome, Verdict
from tests.support.registry_driver import RegistryDriver
from tests.unit.core.test_closing import restored


def report(registry: RegistryDriver, identity: str, ticket: int) -> Outcome:
    return registry.decide(ReportDatabase("eu", identity, server=ServerState(ticket)))[0]


def compare(registry: RegistryDriver, identity: str, **counts: int) -> None:
    found = Comparison(**{"revision": registry.meta.revision, "rows": 0, "matching": 0} | counts)
    registry.decide(ReportDatabase("eu", identity, compared=(("user", found),)))


def row(owner: str, identity: str = "db/1", database: str = "eu") -> Wanted:
    return Wanted(
        "user:a", owner.encode(), owner, database=database, adopted=True, identity=identity
    )


@pytest.fixture
def registry() -> RegistryDriver:
    registry = RegistryDriver()
    registry.decide(register([row("ann")]))
    return registry


def test_a_restarted_server_waits_for_silence_and_a_clone_waits_in_vain(
    registry: RegistryDriver,
) -> None:
    cloned = report(registry, "db/1", 0).until_ms
    registry.clock_ms += 5000
    newest = report(registry, "db/1", cloned).until_ms
    report(registry, "db/1", newest)
    report(registry, "db/1", cloned)  # of a second agent, and late
    registry.clock_ms += 14_999
    assert report(registry, "db/2", newest).verdict is Verdict.WRONG_SERVER
    registry.clock_ms += 1
    assert report(registry, "db/clone", cloned).verdict is Verdict.WRONG_SERVER
    assert report(registry, "db/clone", newest + 1).verdict is Verdict.WRONG_SERVER  # never given
    assert report(registry, "db/2", newest).verdict is Verdict.ACCEPTED


@pytest.mark.parametrize(
    "steps",
    (
        "restart report replace",
        "restart replace",
        "replace restart",
        "replace report restart",  # before it has stored its new ticket
        "replace restart report restart",
        "replace failover",
    ),
)
def test_a_successor_needs_a_person_only_once_and_no_copy_overtakes_it(steps: str) -> None:
    def is_accepted(identity: str, server: ServerState) -> bool:
        registry.clock_ms += 15_000
        (outcome,) = registry.decide(ReportDatabase("eu", identity, server=server))
        return outcome.verdict is Verdict.ACCEPTED

    server = ServerState(7, 2, address="a", hosts=("b",))
    for database, copy in product(
        ("db", "dump"),
        (
            replace(server, address="staging"),
            replace(server, ticket=6),
            replace(server, ticket=9),  # as the former holder
            replace(server, timeline=1, address="b"),
        ),
    ):
        registry, successor, state = RegistryDriver(), f"{database}/2", server
        assert is_accepted("db/1", ServerState(9, 2, address="a"))
        assert not is_accepted("other/1", server)
        assert not is_accepted(successor, state)
        registry.decide(register([row("ann", successor)]))  # a refused call without a report
        for step in steps.split():
            if step == "replace":
                registry.decide(ReplaceDatabase(b"r", "eu", f"{database}/2"))
            elif step == "report":
                is_accepted(successor, state)
            else:
                successor += "+"
                state = ServerState(0, 3, address="b") if step == "failover" else state
        assert not is_accepted("other/1", server)
        assert not is_accepted(f"{database}/copy", copy)
        assert is_accepted(successor, state)


@pytest.mark.parametrize(
    ("ticket", "before", "after"),
    (
        (7, "staging new", "staging"),
        (7, "staging new staging", "restarted-staging"),
        (7, "new restarted staging restarted", "staging"),
        (9, "new", "1"),
    ),
)
def test_a_copy_that_looks_like_the_successor_does_not_get_its_label(
    registry: RegistryDriver, ticket: int, before: str, after: str
) -> None:
    report(registry, "db/1", 9)
    for server in before.split():
        registry.clock_ms += 1
        report(registry, f"db/{server}", ticket)
    registry.decide(ReplaceDatabase(b"r", "eu", "db/new"))
    registry.clock_ms += 20_000
    assert report(registry, f"db/{after}", ticket).verdict is Verdict.WRONG_SERVER


def test_a_successor_that_was_replaced_at_once_does_not_come_back(registry: RegistryDriver) -> None:
    report(registry, "db/1", 9)
    for identity in ("db/mistaken", "db/meant"):
        report(registry, identity, 7)
        registry.decide(ReplaceDatabase(identity.encode(), "eu", identity))
    registry.clock_ms += 20_000
    assert report(registry, "db/mistaken", 7).verdict is Verdict.WRONG_SERVER


def test_the_ticket_of_another_database_stops_no_restart(registry: RegistryDriver) -> None:
    report(registry, "db/1", 5)
    report(registry, "other/1", 9)
    registry.clock_ms += 20_000
    assert report(registry, "db/2", 5).verdict is Verdict.ACCEPTED


def test_a_first_protect_that_its_server_did_not_survive_can_be_repeated() -> None:
    registry = RegistryDriver()
    reports = (ReportDatabase("eu", each) for each in ("db/1", "db/2", "other/1"))
    verdicts = [registry.decide(each)[0].verdict for each in reports]
    assert verdicts == [Verdict.ACCEPTED, Verdict.ACCEPTED, Verdict.WRONG_DATABASE]


def test_no_ticket_of_a_replaced_server_counts(registry: RegistryDriver) -> None:
    newest = report(registry, "db/1", 9).until_ms
    registry.decide(ReplaceDatabase(b"r", "eu", "db/new"))  # in the same millisecond
    registry.clock_ms += 20_000
    assert report(registry, "db/1", newest).verdict is Verdict.WRONG_SERVER


def test_a_registry_that_has_forgotten_a_replacement_waits_for_the_successor(
    registry: RegistryDriver,
) -> None:
    registry = restored(registry, registry.clock_ms + 10**6)
    report(registry, "db/1", 5)
    compare(registry, "db/1")
    assert report(registry, "dump/1", 9).verdict is Verdict.WRONG_DATABASE
    assert report(registry, "db/1", 5).verdict is Verdict.WRONG_SERVER
    assert registry.decide(Open())[0].verdict is Verdict.NOT_COMPARED
    registry.decide(ReplaceDatabase(b"r", "eu", "dump/1"))
    compare(registry, "dump/1")
    assert registry.decide(Open())[0].verdict is Verdict.ACCEPTED


def test_a_successor_can_restart_with_the_ticket_of_another_registry(
    registry: RegistryDriver,
) -> None:
    foreign = report(registry, "db/1", 5).until_ms + 1
    registry.clock_ms += 15_000
    assert report(registry, "db/2", foreign).verdict is Verdict.WRONG_SERVER
    registry.decide(ReplaceDatabase(b"r", "eu", "db/2"))
    registry.clock_ms += 15_000
    assert report(registry, "db/3", foreign).verdict is Verdict.ACCEPTED


@pytest.mark.parametrize(
    ("identity", "counts"),
    (
        ("dump/1", {}),
        ("db", {}),  # fields do not see the protected columns
        ("db/1", {"revision": 1}),
        ("db/1", {"revision": 2**60}),
        ("db/1", {"rows": 3}),
        ("db/1", {"rows": 3, "matching": 2, "missing": 1}),
    ),
)
def test_a_restored_registry_opens_only_on_evidence(
    registry: RegistryDriver, identity: str, counts: Any
) -> None:
    registry = restored(registry, registry.clock_ms + 1000)
    compare(registry, identity, **counts)
    assert registry.decide(Open(without=("us",)))[0].in_way == "eu (user)"
    compare(registry, "db/1")
    registry.decide(Open())
    assert registry.meta.closure is None


def test_the_comparison_of_a_former_primary_does_not_count(registry: RegistryDriver) -> None:
    registry = restored(registry, registry.clock_ms + 10**6)
    assert report(registry, "db/clone", 3).verdict is Verdict.WRONG_SERVER  # no silence yet
    assert report(registry, "db/1", 5).until_ms == 5
    assert not registry.decide(ReportDatabase("eu", "db/1"))[0].until_ms  # `protect` gets no ticket
    compare(registry, "db/1")
    report(registry, "db/2", 9)
    assert registry.decide(Open())[0].verdict is Verdict.NOT_COMPARED
    registry.clock_ms += 15_000
    assert report(registry, "db/1", 5).verdict is Verdict.WRONG_SERVER
    assert report(registry, "db/2", 9).verdict is Verdict.ACCEPTED
    assert registry.decide(Open(without=("eu",)))[0].verdict is Verdict.ACCEPTED


def test_a_closed_registry_records_the_rows_of_known_databases(registry: RegistryDriver) -> None:
    """A node can join the requests of several callers in one command."""
    registry = restored(registry, registry.clock_ms + 1000)
    many = register([row("bob", "dump"), row("cy"), row("di", "", "us")])
    verdicts = [each.verdict for each in registry.decide(Repair(many))]
    assert verdicts == [Verdict.WRONG_DATABASE, Verdict.SHARED, Verdict.TAKEN]


def test_evidence_ends_with_its_event(registry: RegistryDriver) -> None:
    key = keys.evidence_key("user:a", row("ann").row)
    registry.decide(Release(b"r", "user:a", "ann"))
    assert key in registry.state.content
    registry.pass_hours(1)
    registry.decide(KeepEvents(b"k", 1000, 1000))
    assert key not in registry.state.content


@pytest.mark.parametrize(
    ("later_spellings", "by_staff", "wanted", "verdict"),
    (
        (31, False, "first", Verdict.SHARED),
        (32, False, "first", Verdict.TAKEN),
        (1, True, "first", Verdict.TAKEN),
        (1, False, "never used", Verdict.TAKEN),
    ),
)
def test_evidence_covers_a_rows_recent_spellings_until_staff_remove_the_name(
    later_spellings: int, by_staff: bool, wanted: str, verdict: Verdict
) -> None:
    registry = RegistryDriver()
    for number, written in enumerate(("first", *map(str, range(later_spellings)))):
        registry.decide(register([replace(row("ann"), request_id=b"%d" % number, written=written)]))
        skip = by_staff and number == later_spellings
        registry.decide(Release(b"r%d" % number, "user:a", "ann", skip_hold_back=skip))
    registry.decide(register([row("bob")]))
    assert registry.decide(register([replace(row("ann"), written=wanted)]))[0].verdict is verdict
