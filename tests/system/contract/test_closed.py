"""A restored node is closed to applications until an operator opens it."""

import json
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path

import httpx
import pytest
from click.testing import CliRunner, Result

from namestore import NameStore, errors
from namestore.admin import ClusterCalls, Comparison
from namestore.cli.main import cli
from namestore.contrib.reconcile import reconcile
from namestore.policy import Policy
from namestore.server.config import CallersConfig, TokenConfig
from tests.support.certificates import Authority
from tests.support.eventually import eventually
from tests.support.restored import restored_into
from tests.support.served_node import ServedNode, served_node

pytestmark = pytest.mark.full


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Restored at revision 3, with one permanent name and two reservations."""
    with restored_into(tmp_path / "node") as names:
        names.register("user:ann", "a")
        names.register("user:bob", "b", ttl=3600)
        names.register("user:cy", "c", ttl=3600)
    return tmp_path / "node"


@pytest.fixture
def node(directory: Path) -> Iterator[ServedNode]:
    with served_node(directory) as served:
        yield served


@pytest.fixture
def names(node: ServedNode) -> Iterator[NameStore]:
    with NameStore(node.endpoint, timeout=60) as store:
        assert store.lookup("user:ann")  # reads work
        yield store


def run(node: ServedNode, *words: str, stdin: str = "") -> Result:
    return CliRunner().invoke(cli, ("--endpoints", node.endpoint, *words), input=stdin)


def test_every_write_of_an_application_is_refused_as_not_applied(
    node: ServedNode, names: NameStore
) -> None:
    for write in (
        lambda: names.register("user:new", "x", timeout=1),
        lambda: names.register_many(["user:new", "user:other"], "x", timeout=1),
        lambda: names.release("user:ann", "a", timeout=1),
        lambda: names.rename("user:ann", "user:new", "a", timeout=1),
    ):
        with pytest.raises(errors.ClusterClosed, match=r"after \d{4}-.*\(revision 3\)"):
            write()
    answer = httpx.put(f"{node.http}/v1/names/user:new", json={"owner": "x"})
    found = answer.status_code, answer.json()["reason"], answer.json()["retry"]
    assert found == (503, "CLUSTER_CLOSED", "safe")


def test_the_operator_sees_why_imports_and_opens(node: ServedNode, names: NameStore) -> None:
    """Opening needs a confirmation, and can be repeated."""
    status = run(node, "status")
    assert "closed" in status.stdout
    assert "(revision 3)" in status.stderr
    assert (
        json.loads(run(node, "--json", "status").stdout)["closure"]["missing_after_revision"] == 3
    )
    assert run(node, "import", "-", stdin="name,owner\nuser:lost,d\n").exit_code == 0
    assert run(node, "cluster", "open").exit_code == 2
    assert "the cluster is open" in run(node, "cluster", "open", "--yes").stdout
    assert "already open" in run(node, "cluster", "open").stdout
    assert not names.register("user:lost", "x")
    assert names.register("user:new", "x")
    assert run(node, "status").stderr == ""


def test_the_cluster_stays_closed_after_a_no_or_a_yes_to_an_earlier_closure(
    node: ServedNode, names: NameStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cluster can be closed again while the command waits for the operator's answer."""
    (answer,) = names.cluster.status()
    with monkeypatch.context() as patch:
        patch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
        assert run(node, "cluster", "open", stdin="n\n").exit_code == 1
        earlier = replace(answer, node=replace(answer.node, revision=2))
        patch.setattr(ClusterCalls, "status", lambda _: [earlier])
        assert run(node, "cluster", "open", stdin="y\n").exit_code == 1
    assert names.cluster.status()[0].node.closure is not None


def test_the_command_shows_refused_copies(node: ServedNode, names: NameStore) -> None:
    """The backup may be older than a replacement."""
    names.databases.report("eu", "former")
    with pytest.raises(errors.WrongDatabase):
        names.databases.report("eu", "dump-1")
    assert "dump-1" in run(node, "cluster", "open").stderr


def test_the_command_lists_the_databases_that_have_not_compared(
    node: ServedNode, names: NameStore
) -> None:
    """It does so before it asks."""
    for label in ("eu", "us"):
        revision = names.databases.report(label, label, uses={"user": []}).revision
    refused = run(node, "cluster", "open")
    assert refused.exit_code == 1
    assert "user in eu, user in us" in refused.stderr
    assert run(node, "cluster", "open", "--yes", "--without", "us").exit_code == 1
    names.databases.report("eu", "eu", compared=[Comparison("user", revision, 0, 0)])
    assert run(node, "databases", "list").stdout.count("waits") == 1
    assert run(node, "cluster", "open", "--yes", "--without", "su").exit_code == 2
    assert run(node, "cluster", "open", "--yes", "--without", "us").exit_code == 0
    assert names.register("user:new", "x")


def test_a_restart_keeps_the_node_closed_or_open(directory: Path) -> None:
    for is_closed in (True, False):
        with served_node(directory) as node, NameStore(node.endpoint, timeout=60) as names:
            assert names.lookup("user:ann")
            (answer,) = names.cluster.status()
            assert answer.node is not None
            assert (answer.node.closure is not None) is is_closed
            names.cluster.open()


def test_a_repair_needs_both_the_flag_and_the_right(directory: Path, authority: Authority) -> None:
    """Once the cluster is open, the flag needs no right."""
    files = authority.issue("server")
    rights = {"operator": ("*",), "application": ("register", "change")}
    tokens = [TokenConfig(name, sha256(name.encode()).digest(), rights[name]) for name in rights]
    callers = CallersConfig(files.certificate, files.key, tokens=tuple(tokens))
    with (
        served_node(directory, callers) as node,
        NameStore(
            node.endpoint, tls=authority.certificate, token="operator", timeout=60
        ) as operator,
        NameStore(node.endpoint, tls=authority.certificate, token="application") as application,
    ):
        assert all(operator.databases.register_many(["user:lost"], "d", repair=True))
        for refused in (
            lambda: operator.register_many(["user:new"], "x", timeout=1),
            lambda: application.databases.register_many(["user:new"], "x", repair=True, timeout=1),
            lambda: application.databases.release("user:ann", "a", repair=True, timeout=1),
        ):
            with pytest.raises(errors.ClusterClosed):
                refused()
        with pytest.raises(errors.PermissionDenied):
            application.cluster.open()
        operator.cluster.open()
        assert all(application.databases.register_many(["user:new"], "x", repair=True))


def test_reconciling_repairs_every_kind_of_lost_change(names: NameStore) -> None:
    """A registration, a confirmation, a reservation that went to another owner, and a release."""
    names.databases.register_many(["user:kept"], "k", repair=True)
    rows = [("lost", "d"), ("bob", "b"), ("cy", "e"), ("kept", "k")]
    report = reconcile(names, "user", rows, as_of=datetime.now(UTC), fix=True, release=True)
    assert ([*report.remaining], report.skipped) == ([], 0)
    held = {each.name: (each.owner, each.expire_time) for each in names.list()}
    assert held == {f"user:{label}": (owner, None) for label, owner in rows}


def test_a_reservation_that_expires_after_the_rows_were_read_is_missing(names: NameStore) -> None:
    as_of = datetime.now(UTC)
    names.databases.register_many(["user:brief"], "d", ttl=0.01, repair=True)
    eventually(lambda: names.history("user:brief").holdings[-1].to_time, "it has expired")
    reconcile(names, "user", [("brief", "d")], as_of=as_of, fix=True)
    assert names.lookup("user:brief")


def test_a_feed_does_not_continue_across_a_restore(names: NameStore) -> None:
    """It may have missed changes, or seen lost ones. A feed that follows an export works."""
    for revision in (2, 4, 1000):
        with (
            pytest.raises(errors.RevisionCompacted, match="was restored"),
            names.watch(from_revision=revision),
        ):
            pass
    with names.export() as export, names.watch(from_revision=export.revision + 1) as feed:
        names.databases.register_many(["user:lost"], "d", repair=True)
        assert next(feed).revision == export.revision + 1


@pytest.mark.parametrize("database", ("", "us"))
def test_fixing_gives_names_to_their_rows_only_while_it_is_closed(
    tmp_path: Path, database: str
) -> None:
    """Lost: ann left "star", and bob, who may have one name, renamed himself to it."""
    with restored_into(tmp_path / "lost") as old:
        old.put_namespace("user", Policy(profile="exact", names_per_owner_max=1))
        old.databases.register_many([("user:star", "ann"), ("user:bob", "bob")], database="eu")
        old.claims.claim("c", "eu", "eve", names=["user:moon"])
    options = ("--database", database) if database else ()
    with served_node(tmp_path / "lost") as node, NameStore(node.endpoint, timeout=60) as names:

        def fix(rows: str) -> str:
            return run(node, "reconcile", "user:", "-", "--fix", *options, stdin=rows).stdout

        assert names.lookup("user:star")
        assert "pending; sweep first" in fix("name,owner\nstar,bob\nmoon,joe\n")
        names.cluster.open()
        fix("name,owner\nstar,thief\n")
        names.erase("ann")
        record = names.lookup("user:star")
        assert record is not None
        assert (record.owner, record.database) == ("bob", database)
