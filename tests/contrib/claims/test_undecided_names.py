"""A name that only an open claim holds does not protect its row yet, and reconciling says so."""

from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from namestore import NameStore
from namestore.contrib.reconcile import Report, _undecided, reconcile
from namestore.contrib.reconcile._source import RowSource
from namestore.policy import policy_from
from namestore.testing import MemoryStore
from tests.contrib.claims.pages import Base, Page, Site
from tests.support.restored import restored_into
from tests.support.served_node import served_node

ROWS = [("alice", "1")]
UNDECIDED = [("pending", "user:alice")]


@pytest.fixture(autouse=True)
def short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_undecided, "_SETTLING_SECONDS", 0.01)


def kinds(report: Report) -> list[tuple[str, str]]:
    return [(each.kind.value, each.name) for each in report.remaining]


def while_waiting(monkeypatch: pytest.MonkeyPatch, action: Callable[[], Any]) -> None:
    monkeypatch.setattr(_undecided, "sleep", lambda _: action())
    monkeypatch.setattr(_undecided, "_SETTLING_SECONDS", 60.0)


@pytest.mark.parametrize("fix", (False, True))
def test_a_field_that_respells_an_unregistered_name_leaves_it_undecided(
    namestore: MemoryStore, stack: ExitStack, tmp_path: Path, fix: bool
) -> None:
    namestore.put_namespace("page", policy_from({"profile": "username"}))
    site, key = Site(f"sqlite:///{tmp_path}/site.db", namestore, stack), uuid4()
    with site.engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO pages VALUES (?, 'home')", (key.hex,))
    site.begin(Page(name="about")).commit()  # notes the column, which the run would wait to do
    session = site.begin()
    session.get_one(Page, key).name = "Home"
    session.flush()

    report = site.database.reconcile(Base.metadata, fix=fix)["page"]
    assert (report.matching, kinds(report)) == (1, [("pending", "page:home")])
    session.rollback()
    assert site.held() == ["page:about"]


def test_a_claim_that_arrives_after_the_comparison_leaves_the_name_undecided(
    namestore: NameStore,
) -> None:
    readings = iter((list, lambda: namestore.claims.claim("c", "eu", "1", names=["user:alice"])))

    def read(add: Any) -> None:
        next(readings)()
        add([("alice", "1", "eu", "")])

    report = reconcile(namestore, "user", RowSource(read), fix=True, databases=["eu"])
    assert (report.matching, kinds(report)) == (0, UNDECIDED)


def test_the_open_move_of_an_unregistered_name_leaves_it_undecided(namestore: NameStore) -> None:
    name = "user:alice"
    namestore.claims.claim("c", "us", "1", names=[name], old_name=name, from_database="eu")
    assert kinds(reconcile(namestore, "user", ROWS.copy, fix=True, databases=["eu"])) == UNDECIDED


@pytest.mark.parametrize("result", ("committed", "rolled_back"))
def test_a_run_waits_for_a_claim_that_is_about_to_be_settled(
    namestore: NameStore, monkeypatch: pytest.MonkeyPatch, result: str
) -> None:
    """On a healthy site, that is a sign-up which has just committed."""
    namestore.claims.claim("c", "eu", "1", names=["user:alice"])
    while_waiting(monkeypatch, lambda: namestore.claims.settle("eu", **{result: ["c"]}))
    report = reconcile(namestore, "user", ROWS.copy, fix=True, databases=["eu"])
    assert (report.matching, kinds(report)) == (
        (1, []) if result == "committed" else (0, UNDECIDED)
    )


def test_an_open_rename_of_a_registered_name_is_no_difference(namestore: NameStore) -> None:
    namestore.databases.adopt([("user:alice", "1")], database="eu")
    namestore.claims.claim("c", "eu", "1", names=["user:alina"], old_name="user:alice")
    report = reconcile(namestore, "user", ROWS.copy, fix=True, databases=["eu"])
    assert (report.matching, kinds(report)) == (1, [])


def test_a_claim_from_before_a_restore_protects_its_row(tmp_path: Path) -> None:
    with restored_into(tmp_path / "node") as before:
        before.claims.claim("c", "eu", "1", names=["user:alice"])
    with served_node(tmp_path / "node") as node, NameStore(node.endpoint, timeout=60) as names:
        assert not reconcile(names, "user", ROWS.copy, fix=True, databases=["eu"]).remaining
        names.claims.settle("eu", rolled_back=["c"])
        assert names.lookup("user:alice")
