"""A run does not judge an owner whose row may be in a column that it has not read.

Users and teams share a namespace. The run reads the users, and the teams are its neighbours.
"""

from pathlib import Path
from typing import Any

import pytest

from namestore import NameStore
from namestore.contrib.reconcile import Report, reconcile
from namestore.contrib.reconcile._source import RowSource, Unread
from tests.support.restored import restored_into
from tests.support.served_node import served_node

pytestmark = pytest.mark.full

TEAM = "eu.teams.1"


def fix(
    names: NameStore, rows: list[tuple[str, str, str]], teams_prefix: str = "", **options: Any
) -> Report:
    """Reconciles these rows of users, without reading the teams in eu."""
    users = RowSource(lambda add: add((*row, "") for row in rows))
    users.unread["eu"] = [Unread("public.teams.name", teams_prefix)]
    return reconcile(names, "user", users, fix=True, **{"databases": ["eu"]} | options)


def kinds(report: Report) -> list[tuple[str, str]]:
    return [(each.kind.value, each.name) for each in report.differences]


def listed(names: NameStore, name: str) -> list[str]:
    """Returns the holder of a name, and then its sharers."""
    record = names.lookup(name)
    return [each.owner for each in (record, *record.shared_with)] if record else []


@pytest.mark.parametrize("prefix", ("", "eu.teams."))
def test_a_neighbours_name_is_no_difference_and_an_old_row_shares_it(
    namestore: NameStore, prefix: str
) -> None:
    namestore.databases.adopt([("user:acme", TEAM), ("user:twin", TEAM)], database="eu")
    assert kinds(fix(namestore, [("twin", "2", "eu")], prefix)) == [("shared", "user:twin")]
    assert listed(namestore, "user:twin") == [TEAM, "2"]


@pytest.mark.parametrize(("prefix", "is_judged"), (("", False), ("eu.teams.", True)))
def test_a_run_says_if_it_can_judge_no_owner(
    namestore: NameStore, prefix: str, is_judged: bool
) -> None:
    namestore.databases.adopt([("user:gone", "2")], database="eu")
    said: list[str] = []
    report = fix(namestore, [], prefix, say=said.append)
    assert kinds(report) == [("without a row", "user:gone")] * is_judged
    assert any("does not read public.teams.name" in line for line in said) != is_judged


def test_a_neighbour_in_one_database_hides_no_difference_in_another(namestore: NameStore) -> None:
    namestore.databases.adopt([("user:acme", TEAM)], database="eu")
    namestore.databases.adopt([("user:gone", "2")], database="us")
    assert kinds(fix(namestore, [], databases=["eu", "us"])) == [("without a row", "user:gone")]


@pytest.mark.parametrize(
    ("read", "rows"), ((["eu"], []), (["eu", "us"], [("acme", TEAM, "us")])), ids=("eu", "both")
)
def test_a_run_does_not_end_a_neighbours_move(
    namestore: NameStore, read: list[str], rows: list[tuple[str, str, str]]
) -> None:
    namestore.databases.adopt([("user:acme", TEAM)], database="eu")
    moving = namestore.databases.update("user:acme", TEAM, database="us", moving_from="eu")
    fix(namestore, rows, databases=read)
    assert namestore.lookup("user:acme") == moving


def test_a_closed_registry_does_not_hand_a_neighbours_name_over(tmp_path: Path) -> None:
    with restored_into(tmp_path / "node") as before:
        before.databases.adopt([("user:twin", TEAM)], database="eu")
    with served_node(tmp_path / "node") as node, NameStore(node.endpoint, timeout=60) as names:
        fix(names, [("twin", "2", "eu")])
        assert listed(names, "user:twin") == [TEAM, "2"]
