"""Through the public client: one database has a label, and its lost commits can be undone."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from namestore import PRESETS, Comparison, NameStore, ServerState
from namestore.errors import InvalidRequest, NameNotFound, NameTaken, StaleFence, WrongDatabase
from namestore.reconcile._healing import heal
from namestore.reconcile._source import Row, RowSource
from namestore.server.service import databases
from tests.support.served_node import registry

EU: Any = {"database": "eu", "identity": "db/1"}
PROMOTED: Any = {"database": "eu", "identity": "db/2"}
US: Any = {"database": "us", "identity": "other"}


@pytest.fixture
def names(tmp_path: Path, engine: str | None) -> Iterator[NameStore]:
    with registry(tmp_path, engine) as store:
        yield store


def write(names: NameStore, at: Any, owner: str, old: str, new: str, **options: Any) -> bool:
    """Changes the name of a row. False: the new name is refused."""
    claim_id, wanted = uuid4().hex, [new] * bool(new)
    try:
        names.claims.claim(claim_id, owner=owner, names=wanted, old_name=old, **at, **options)
    except NameTaken:
        return False
    return bool(names.claims.settle(committed=[claim_id], **at))


def fail_over(names: NameStore) -> None:
    names.databases.report("eu", "db/2", server=ServerState(previous="db/1"))


def give_back(names: NameStore, name: str, owner: str, at: Any = EU) -> str:
    return names.adopt([(name, owner)], may_override=False, **at)[0].outcome


def changed(names: NameStore, after: int) -> list[tuple[str, str]]:
    return [(row.display_name, row.owner) for row in names.databases.changes("eu", after).rows]


def test_a_copy_changes_nothing_until_a_person_admits_it(names: NameStore) -> None:
    write(names, EU, "ann", "", "user:ann")
    names.claims.claim("open", owner="bob", names=["user:bob"], **EU)
    before = names.databases.report("eu", "db").revision  # the fields of the same database
    for identity in ("", "db/2", "dump"):
        for call in (
            lambda at: write(names, at, "ann", "user:ann", ""),
            lambda at: names.claims.settle(rolled_back=["open"], **at),
            lambda at: names.adopt([("user:cy", "cy")], **at),
            lambda at: names.update("user:ann", "ann", new_owner="cy", **at),
            lambda _: names.release("user:ann", "ann", reconciling=True),
            lambda at: names.release("user:ann", "ann", reconciling=True, **at),
            lambda at: names.databases.report(*at.values(), swept=True),
        ):
            with pytest.raises(WrongDatabase, match="databases replace eu"):
                call({"database": "eu", "identity": identity})
    (known,) = names.databases.list()
    assert (known.revision, known.pending, known.last_sweep) == (before, 1, None)
    assert [each.identity for each in known.refused] == ["dump", "", "db/2"]
    assert names.adopt([("user:ann", "ann")], database="eu", dry_run=True)[0].outcome == "present"

    known = names.databases.replace("eu", "dump")
    assert (known.since_revision, known.replaced, len(known.refused)) == (before, ("db",), 2)
    with pytest.raises(WrongDatabase):
        names.claims.settle(committed=["open"], **EU)
    names.databases.replace("eu", "db/1")
    assert names.claims.settle(committed=["open"], **EU) == ["open"]


def test_reports_are_kept_and_an_owner_prefix_has_one_label(names: NameStore) -> None:
    report, found = names.databases.report, Comparison("user", 0, 5, 4, differences=1)
    report("eu", "db", uses={"user": ["eu.", ""]})
    known = report("eu", "db", uses={"user": []}, swept=True, compared=[found])
    assert known.revision == 0
    assert known.namespaces[0].comparison == replace(found, time=known.last_sweep)
    report("us", "other", uses={"user": [""]}, dry_run=True)
    with pytest.raises(InvalidRequest, match="'eu' has the same owner prefix"):
        report("us", "other", uses={"post": ["eu."]})
    assert names.databases.get("us") is None
    assert names.databases.replace("eu", "dump").namespaces[0].comparison is None
    report("eu", "dump", forgets=["user"])
    report("us", "other", uses={"post": ["eu."]})


def test_a_row_gets_back_only_the_name_that_it_had(names: NameStore) -> None:
    """The namespace has no hold-back, and two other owners have had the name since."""
    write(names, EU, "ann", "", "mail:a")
    position = names.databases.changes("eu", 0).position
    write(names, EU, "ann", "mail:a", "")
    for step in (("bob", "", "mail:a"), ("bob", "mail:a", ""), ("cy", "", "mail:a")):
        write(names, US, *step)
    assert changed(names, position) == [("mail:a", "ann")]
    assert give_back(names, "mail:a", "bob") == "refused"
    assert give_back(names, "mail:a", "ann") == "shared"
    assert [each.shared for each in names.databases.list()] == [1, 1]

    position = names.databases.changes("eu", 0).position
    write(names, EU, "ann", "mail:a", "")
    assert changed(names, position) == [("mail:a", "ann")]
    names.erase("ann")
    assert (changed(names, 0), give_back(names, "mail:a", "ann")) == ([], "refused")


def test_a_reserved_word_comes_back_unless_staff_took_it(names: NameStore) -> None:
    names.put_namespace(
        "user", replace(PRESETS["email"], profile=PRESETS["username"].profile, reserved=("admin",))
    )
    write(names, EU, "ann", "", "user:admin", override=True)
    write(names, EU, "ann", "user:admin", "")
    assert give_back(names, "user:admin", "ann") == "adopted"
    write(names, EU, "ann", "user:admin", "", skip_hold_back=True)
    assert give_back(names, "user:admin", "ann") == "refused"


@pytest.mark.parametrize("owner", ("holder", "sharer"))
def test_a_shared_name_comes_back_unless_staff_took_it(names: NameStore, owner: str) -> None:
    shared = ("user:own", "user:claim", "user:release", "user:rename")
    for name in shared:
        names.adopt([(name, "holder"), (name, "sharer")], **EU)
    write(names, EU, owner, "user:own", "")
    write(names, EU, owner, "user:claim", "", skip_hold_back=True)
    names.release("user:release", owner, skip_hold_back=True)
    assert names.rename("user:rename", "user:other", owner, skip_hold_back=True)
    assert [give_back(names, name, owner) for name in shared] == ["shared", *["refused"] * 3]


def test_the_name_of_a_lost_row_is_free_only_in_its_database(names: NameStore) -> None:
    names.put_namespace("user", PRESETS["username"])
    for name in ("user:alice", "mail:a"):
        write(names, EU, "lost", "", name)
    fail_over(names)
    for name in ("user:alice", "mail:a"):
        names.release(name, "lost", lost=True, **PROMOTED)
        names.claims.claim(name[0], owner="failed", names=[name], **PROMOTED)
        names.claims.settle(rolled_back=[name[0]], **PROMOTED)
        assert not write(names, US, "bob", "", name)
        assert names.check(name, database="eu")
        assert write(names, PROMOTED, "again", "", name)
        with pytest.raises(StaleFence):  # this row is younger than the failover
            names.release(name, "again", lost=True, **PROMOTED)
        write(names, PROMOTED, "again", name, "")
        assert write(names, PROMOTED, "third", "", name) == (name == "mail:a")  # the hold-back


def test_healing_opens_only_the_hold_backs_of_lost_sign_ups(names: NameStore) -> None:
    class Survivors(RowSource):
        def of_owners(self, owners: object) -> list[Row]:
            return [Row(0, "user:kept-b", "kept", "eu")]

        def has_all_rows(self) -> bool:
            return True

    names.put_namespace("user", PRESETS["username"])
    for owner in ("lost", "kept", "gone"):
        write(names, EU, owner, "", f"user:{owner}-a")
        write(names, EU, owner, f"user:{owner}-a", f"user:{owner}-b")
        write(names, EU, owner, f"user:{owner}-b", f"user:{owner}-c" * (owner != "gone"))
    fail_over(names)
    since = names.databases.get("eu").since_revision
    heal(names, "eu", "db/2", 0, {"user": Survivors(print)}, release_until=since)
    assert not write(names, US, "new", "", "user:lost-a")
    for name in ("lost-a", "lost-b", "kept-a", "gone-a", "gone-b"):
        assert write(names, PROMOTED, name, "", f"user:{name}") == name.startswith("lost")

    write(names, PROMOTED, "lost-a", "user:lost-a", "")
    for name, owner in (("user:lost-a", "lost-a"), ("user:gone-a", "stranger")):
        with pytest.raises(NameNotFound):
            names.release(name, owner, lost=True, **PROMOTED)


@pytest.mark.parametrize("has_row", (False, True))
def test_healing_comes_back_to_a_pending_name(names: NameStore, has_row: bool) -> None:
    """The failover loses a deletion, or else a sign-up."""

    class Survivors(RowSource):
        def of_owners(self, owners: object) -> list[Row]:
            return [Row(0, "mail:a", "ann", "eu")] * has_row

        def has_all_rows(self) -> bool:
            return True

    write(names, EU, "ann", "", "mail:a")
    if has_row:
        write(names, EU, "ann", "mail:a", "")
        names.claims.claim("open", owner="bob", names=["mail:a"], **US)
    else:
        names.claims.claim("open", owner="ann", old_name="mail:a", **EU)
    fail_over(names)
    since, position = names.databases.get("eu").since_revision, 0
    for _ in range(2):
        sources = {"mail": Survivors(print)}
        position, _ = heal(names, "eu", "db/2", position, sources, release_until=since)
        names.claims.settle(rolled_back=["open"], **(US if has_row else PROMOTED))
    assert [each.owner for each in names.list()] == ["ann"] * has_row


def test_a_lost_copy_leaves_the_name_with_its_original(names: NameStore) -> None:
    write(names, US, "ann", "", "user:ann")
    write(names, EU, "ann", "user:ann", "user:ann", from_database="us")
    fail_over(names)
    names.release("user:ann", "ann", lost=True, **PROMOTED)
    assert [(each.database, each.moving_from) for each in names.list()] == [("us", "")]


def test_changes_come_in_pages(names: NameStore) -> None:
    rows = [(f"user:{number}", "ann") for number in range(700)]
    names.adopt(rows, **EU)
    first = names.databases.changes("eu", 3)
    assert first.has_more
    assert changed(names, 3) + changed(names, first.position) == rows[3:]


def test_a_reset_frees_only_what_the_label_has(
    names: NameStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(databases, "_READ_MAX", 2)
    names.put_namespace("user", PRESETS["username"])
    names.adopt([("user:alice", "1"), ("user:bobby", "2"), ("user:bobby", "3")], **EU)
    names.adopt([("user:bobby", "4"), ("user:carol", "5")], **US)
    write(names, EU, "1", "user:alice", "user:diana")
    names.claims.claim("open", owner="1", old_name="user:diana", **EU)
    shown = names.databases.reset("eu", dry_run=True)
    assert (shown.names, shown.held_back, shown.claims) == (2, 1, 1)
    assert names.databases.reset("eu") == shown
    assert [(each.owner, each.shared_with) for each in names.list()] == [("4", ()), ("5", ())]
    for name in ("user:alice", "user:diana"):
        assert write(names, {"database": "eu", "identity": "new"}, name, "", name)
