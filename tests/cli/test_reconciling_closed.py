"""A file is evidence for a restored registry only if it has the right rows."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest

from namestore import NameStore, errors
from namestore.contrib.reconcile import reconcile
from namestore.contrib.reconcile._source import RowSource
from tests.support.restored import restored_into
from tests.support.served_node import served_node

ROWS = [("alice", "eu.users.1"), ("bobby", "eu.users.2"), ("carol", "eu.users.3")]


def test_wrong_or_old_rows_change_nothing_and_do_not_open_the_registry(tmp_path: Path) -> None:
    with restored_into(tmp_path / "node") as before:
        for name, owner in ROWS:
            before.databases.register_many([f"user:{name}"], owner, database="eu")
    with served_node(tmp_path / "node") as node, NameStore(node.endpoint, timeout=60) as names:
        names.databases.report("eu", "first", uses={"user": ()})
        compare = partial(reconcile, names, "user", fix=True, databases=["eu"])
        for wrong in (
            [("alice", "1")],
            [(name, name) for name, _ in ROWS],
            [(f"{name}@example.org", owner) for name, owner in ROWS],
        ):
            with pytest.raises(errors.InvalidRequest, match="no row matches"):
                compare(wrong.copy)
        assert [(each.name[5:], each.owner) for each in names.list()] == ROWS

        compare(ROWS, as_of=datetime(2000, 1, 1, tzinfo=UTC))
        rows = [*ROWS, ("david", "eu.users.4")]
        compare(rows.copy, fix=False)
        with pytest.raises(errors.NotCompared):
            names.cluster.open()
        compare(rows.copy)
        names.cluster.open()


def test_only_a_person_takes_a_name_from_a_database_that_is_not_read(tmp_path: Path) -> None:
    with restored_into(tmp_path / "node") as before:
        before.databases.register_many(["user:alice", "user:bobby"], "1", database="us")
    with served_node(tmp_path / "node") as node, NameStore(node.endpoint, timeout=60) as names:
        by_agent = RowSource(lambda add: add([("alice", "2", "eu", "")]))
        by_agent.may_adopt = False
        reconcile(names, "user", by_agent, fix=True, databases=["eu"])
        reconcile(names, "user", lambda: [("bobby", "3")], fix=True, databases=["eu"])
        assert [(each.owner, each.database) for each in names.list()] == [("1", "us"), ("3", "eu")]


def test_a_file_neither_speaks_for_agents_nor_adds_a_duty_beside_them(namestore: NameStore) -> None:
    before = namestore.databases.report("eu", "first/server", uses={"user": ()})
    assert reconcile(namestore, "user", ROWS.copy, fix=True, databases=["eu"]).fixed == 3
    assert namestore.databases.get("eu").namespaces == before.namespaces


def test_a_reservation_whose_confirmation_was_lost_gets_the_databases_of_its_rows(
    tmp_path: Path,
) -> None:
    with restored_into(tmp_path / "node") as before:
        before.register("user:admin", "1", ttl=3600)
    with served_node(tmp_path / "node") as node, NameStore(node.endpoint, timeout=60) as names:
        rows = [("admin", "1", "eu"), ("admin", "1", "us")]
        assert not reconcile(names, "user", rows.copy, fix=True, databases=["eu", "us"]).remaining
        (record,) = names.list()
    assert ({record.database, record.moving_from}, record.expire_time) == ({"eu", "us"}, None)
