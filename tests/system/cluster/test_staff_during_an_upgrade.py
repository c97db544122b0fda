"""The jobs of support staff, while nodes, clients and agents of two releases work together."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from namestore import NameStore
from namestore.errors import BelongsToRow
from namestore.localcluster import LocalCluster
from tests.support import protected
from tests.support.cluster import SERVE_SECONDS, logs_of_failures
from tests.support.programs import run_program
from tests.support.protected import Site, held, run_cli
from tests.support.served_node import served_node
from tests.system.contract.test_erased_scopes import SCOPED, post_and_delete, write
from tests.system.contract.test_owners import events
from tests.system.upgrade.releases import EARLIER, PRESENT, CommitMissing, Release, unpack

pytestmark = [pytest.mark.cluster, pytest.mark.full]


@pytest.fixture(scope="module")
def earlier(tmp_path_factory: pytest.TempPathFactory) -> Release:
    try:
        return unpack(EARLIER["0.1.0"], tmp_path_factory.mktemp("releases") / "last")
    except CommitMissing as missing:
        pytest.skip(str(missing))


@pytest.fixture
def mixed(tmp_path: Path, earlier: Release) -> Iterator[LocalCluster]:
    """A cluster in which only n1 is upgraded."""
    path = tmp_path / "cluster"
    with (
        LocalCluster.create(path, nodes=3, base_port=0, command=PRESENT.server) as new,
        LocalCluster(path, command=earlier.server) as old,
        logs_of_failures(new),
    ):
        old.start("n2", "n3")
        new.start("n1")
        new.wait_until_serving(timeout=SERVE_SECONDS)
        yield new


def state_of(names: NameStore) -> list[object]:
    """Returns all that a node itself has about the names of the test."""
    histories = [names.history(name, stale=True) for name in ("post:ann/divorce", "user:anna")]
    return [*names.list(stale=True), *(each.holdings for each in histories)]


def test_old_and_new_nodes_stay_equal(mixed: LocalCluster, earlier: Release) -> None:
    def old_cli(*words: str) -> Any:
        options = "--endpoints", mixed.endpoint("n1"), "--timeout", "60"
        return run_program(*earlier.command("namestore", "cli", *options, *words))

    with mixed.connect("n1", timeout=60) as names:
        names.put_namespace("post", SCOPED)
        write(names, ("ann", "", "user:anna"), ("bob", "", "user:bob"), ("cem", "", "user:cem"))
        post_and_delete(names, ("p1", "post:ann/divorce"))

        with pytest.raises(BelongsToRow):
            names.rename("user:anna", "user:other", "ann")
        refused = old_cli("release", "user:anna", "--owner", "ann")
        assert (refused.returncode, "a row in eu" in refused.stderr) == (1, True)
        names.release("user:bob", "bob", row_is_gone=True)
        write(names, ("ann", "user:anna", ""))
        assert old_cli("erase", "--owner", "ann", "--yes").returncode == 0
        detach = "databases", "detach", "eu", "user", "--yes"
        assert run_cli("--endpoints", mixed.endpoint("n2"), *detach).code == 0
        assert old_cli("rename", "user:cem", "user:cemal", "--owner", "cem").returncode == 0

        mixed.wait_until_equal(SERVE_SECONDS)
        expected = state_of(names)
    assert expected[1:] == [(), ()]
    for node_id in ("n2", "n3"):
        with mixed.connect(node_id, timeout=60) as names:
            assert state_of(names) == expected
    with mixed.connect("n2", timeout=60) as names:
        assert "divorce" not in repr(events(names))


def test_an_old_agent_and_an_old_protect_still_repair_names(
    tmp_path: Path, earlier: Release, postgres: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They hand names over to new owners, also a shared one, and release one without a row."""
    old_cli = earlier.command("namestore", "cli")
    monkeypatch.setattr(protected, "CLI", old_cli)
    with (
        served_node(tmp_path / "node") as node,
        NameStore(node.endpoint, timeout=60) as names,
        Site(postgres, node.endpoint, tmp_path) as site,
    ):

        def protect(*options: str) -> None:
            done = run_program(*old_cli, *site.protect_words("users.name", *options))
            # The exit code is 1, because one name stays shared.
            assert "users.name is protected" in done.stdout, done.stdout + done.stderr

        site.run("CREATE TABLE users (id serial PRIMARY KEY, uid uuid NOT NULL UNIQUE, name text)")
        site.run(
            "INSERT INTO users (uid, name) SELECT gen_random_uuid(), name "
            "FROM unnest(ARRAY['ann', 'bob', 'bob', 'gone', 'deleted']) name"
        )
        site.start_agents("--timeout", "60")
        protect()
        protect("--owner-column", "uid")
        site.run("UPDATE users SET name = 'anna' WHERE name = 'ann'")
        site.run("DELETE FROM users WHERE name = 'deleted'")
        site.root.execute("ALTER TABLE users DISABLE TRIGGER ALL")
        site.root.execute("DELETE FROM users WHERE name = 'gone'")
        protect("--owner-column", "uid", "--release")

        held(names, "users")  # waits for the settles
        rows = site.app.execute("SELECT 'users:' || name, uid::text FROM users")
        recorded = [
            (record.name, row.owner)
            for record in names.list()
            for row in (record, *record.shared_with)
        ]
        assert sorted(recorded) == sorted(rows)
