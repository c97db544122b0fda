"""Failovers, former primaries and clones, with the roles and the tokens of the guides.

Without a policy there is no hold-back, so nothing would hide a name that is freed by mistake.
"""

import hashlib
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from namestore import PRESETS, NameStore, Policy
from namestore.localcluster._process import HOST, free_ports
from namestore.server.config import CallersConfig, TokenConfig, dev_config
from tests.support.certificates import Authority
from tests.support.eventually import eventually
from tests.support.postgres import Postgres
from tests.support.protected import (
    TAKEN,
    UNAVAILABLE,
    USERS,
    Site,
    assert_agree,
    held,
    run_cli,
)
from tests.support.proxy import Proxy
from tests.support.served_node import ServedNode

pytestmark = [pytest.mark.slow, pytest.mark.full]

# Even on a busy machine, a running agent does not miss three such sweeps.
SWEEP_SECONDS = 1.5


class World:
    """A registry that requires tokens, and the database `eu` with the table `users`."""

    def __init__(
        self, stack: ExitStack, directory: Path, authority: Authority, patch: pytest.MonkeyPatch
    ) -> None:
        self.stack, self.directory = stack, directory
        self.endpoint = f"{HOST}:{free_ports(1)[0]}"
        server = stack.enter_context(Postgres())
        self.eu = stack.enter_context(Site(server, self.endpoint, directory))
        tokens = tuple(
            TokenConfig(name, hashlib.sha256(name.encode()).digest(), rights)
            for name, rights in (("staff", ("*",)), ("agents", self.eu.rights("users")))
        )
        files = authority.issue("node")
        self.callers = CallersConfig(files.certificate, files.key, tokens=tokens)
        self.start_registry()
        patch.setenv("NAMESTORE_CA", str(authority.certificate))
        patch.setenv("NAMESTORE_TOKEN", "agents")
        self.names = stack.enter_context(
            NameStore(self.endpoint, token="staff", tls=authority.certificate, timeout=60)
        )
        self.names.put_namespace("users", Policy(profile="exact"))
        self.eu.run(f"CREATE TABLE users {USERS}")

    def start_registry(self, *, closed: bool = False) -> None:
        nodes = dev_config(self.directory / "node", self.endpoint, http=f"{HOST}:0").nodes
        self.node = ServedNode(self.directory / "node", self.callers, closed=closed, nodes=nodes)
        self.stack.callback(self.node.stop)

    def protect(self, *options: str) -> None:
        start_agent(self.eu)
        self.eu.protect("users.name", *options)
        sign_up(self.eu, "before")

    def standby(self) -> Site:
        """Returns a standby that has all present rows. Its triggers call the agent of `eu`."""
        held(self.names, "users")
        server = self.stack.enter_context(Postgres(self.eu.server))
        directory = self.directory / str(server.port)
        directory.mkdir()
        return self.stack.enter_context(Site(server, self.endpoint, directory, like=self.eu))

    def wait_for_sweeps(self, count: int) -> None:
        """Waits until agents could have done harm."""
        time.sleep(count * SWEEP_SECONDS)
        last = self.names.databases.get(self.eu.name).last_sweep
        eventually(lambda: self.names.databases.get(self.eu.name).last_sweep > last, "a sweep", 60)

    def assert_two_servers_free_nothing(self, stale: Site, production: Site) -> None:
        """The agent of `eu` or of `stale` serves `stale`, which lacks the name `after`."""
        self.wait_for_sweeps(5)
        listed = run_cli("--endpoints", self.endpoint, "databases", "list").text
        refused = stale.try_protect("users.name", "--release")
        assert refused.code
        assert "nothing was released" in refused.text
        for text in (listed, refused.text):
            assert stale.start_time() in text
            assert production.start_time() in text
        assert any(each.is_in_doubt for each in self.names.databases.get(self.eu.name).namespaces)
        assert "also has the server" in stale.agents[0].get("/healthz")[1]
        assert self.names.lookup("users:after")


@pytest.fixture
def world(tmp_path: Path, authority: Authority, monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    with ExitStack() as stack:
        yield World(stack, tmp_path, authority, monkeypatch)


def start_agent(site: Site) -> None:
    site.start_agents("--timeout", "60", sweep=SWEEP_SECONDS)


def sign_up(site: Site, name: str) -> None:
    site.connect().execute(f"INSERT INTO users (name) VALUES ('{name}')")


def with_both_hosts(first: Site, second: Site) -> None:
    """Gives both sites one agent, with the URL `db1,db2`."""
    port = first.server.port
    first.url = second.url = first.url.replace(f"{port}/", f"{port},{HOST}:{second.server.port}/")
    first.agents[0].kill()
    second.agents = first.agents
    start_agent(first)


def end_agents_connections(site: Site) -> None:
    site.server.execute(
        f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{site.installer}'"
    )


def test_a_former_primary_in_the_agents_url_frees_no_name(world: World) -> None:
    world.protect()
    db1, db2 = world.eu, world.standby()
    with_both_hosts(db1, db2)
    db1.server.kill()
    db2.server.promote()
    sign_up(db2, "after")
    db2.run("BEGIN; INSERT INTO users (name) VALUES ('open')")
    db1.server.start()
    end_agents_connections(db2)
    world.assert_two_servers_free_nothing(db1, db2)  # although no sign-up has been refused yet
    db2.run("COMMIT")
    assert db2.fails("INSERT INTO users (name) VALUES ('refused')") == UNAVAILABLE
    assert db1.agents[0].metric("namestore_agent_other_server_calls_total")
    assert world.names.lookup("users:open")

    db1.server.stop()
    sign_up(db2, "again")
    assert_agree(world.names, "users", db2)


def test_a_standby_that_was_promoted_for_a_drill_frees_no_name(world: World) -> None:
    world.protect()
    db1, db2 = world.eu, world.standby()
    with_both_hosts(db1, db2)
    db2.server.promote()
    sign_up(db1, "after")
    held(world.names, "users")
    db1.server.stop()
    db2.wait_for_comparison(world.names)
    db1.server.start()
    sign_up(db1, "restarted")
    db2.server.stop()
    db1.root = db1.connect("postgres")
    assert_agree(world.names, "users", db1)


def test_an_agent_that_keeps_refusing_production_frees_no_name(world: World) -> None:
    """The agent's URL has only the former primary."""
    world.protect()
    db1, db2 = world.eu, world.standby()
    db2.server.promote()
    world.names.databases.adopt(
        [("users:after", f"{db1.name}.users.2")],
        database=db1.name,
        identity=world.names.databases.get(db1.name).identity,
    )
    db2.app.execute("""
        CREATE PROCEDURE keep_trying() LANGUAGE plpgsql AS $$ BEGIN LOOP
            BEGIN INSERT INTO users (name) VALUES ('refused');
            EXCEPTION WHEN system_error THEN PERFORM pg_sleep(0.3); END;
        END LOOP; END $$""")
    db2.connect().pgconn.send_query(b"CALL keep_trying()")
    world.assert_two_servers_free_nothing(db1, db2)


def test_a_clone_with_productions_token_frees_no_name(world: World) -> None:
    world.protect()
    eu, clone = world.eu, world.standby()
    clone.server.promote()
    clone.use_own_agents()
    sign_up(eu, "after")
    eu.run("BEGIN; INSERT INTO users (name) VALUES ('open')")
    start_agent(clone)
    world.node.stop()
    time.sleep(4 * SWEEP_SECONDS)
    world.start_registry()
    sign_up(eu, "later")
    world.assert_two_servers_free_nothing(clone, eu)
    eu.run("COMMIT")
    assert_agree(world.names, "users", eu)

    world.node.stop()
    world.start_registry(closed=True)
    world.wait_for_sweeps(3)
    assert world.names.databases.get(eu.name).namespaces[0].is_awaited
    clone.agents[0].kill()
    eu.wait_for_comparison(world.names)
    eventually(lambda: not world.names.databases.get(eu.name).namespaces[0].is_awaited, "evidence")


def test_a_server_without_the_functions_for_its_log_can_restart(world: World) -> None:
    eu = world.eu
    eu.root.execute("REVOKE EXECUTE ON FUNCTION pg_current_wal_lsn, pg_walfile_name FROM PUBLIC")
    world.protect()
    eu.server.stop()
    eu.server.start()
    sign_up(eu, "after")
    eventually(lambda: eu.agents[0].get("/healthz")[0] == 200, "a healthy agent", 60)


def test_a_new_primary_with_its_own_agent_works_while_the_former_is_cut_off(world: World) -> None:
    world.protect()
    old, new = world.eu, world.standby()
    new.server.promote()
    new.use_own_agents()
    start_agent(new)
    sign_up(new, "after")
    new.protect("users.name")
    old.agents[0].kill()
    old.server.kill()
    new.protect("users.name", "--release")  # it waits for three sweeps
    assert_agree(world.names, "users", new)


def test_the_agent_follows_its_url_while_the_former_primary_still_answers(world: World) -> None:
    with Proxy(f"{HOST}:{world.eu.server.port}") as name:
        world.eu.url = world.eu.url.replace(f"{HOST}:{world.eu.server.port}", name.address)
        world.protect()
        new = world.standby()
        new.server.promote()
        name.lead_to(f"{HOST}:{new.server.port}")
        sign_up(new, "after")


def test_a_user_whose_row_was_lost_cannot_stop_replication(world: World) -> None:
    """A subscriber has the lost row, so a new row with its name would violate the index there."""
    eu, subscriber = world.eu, world.stack.enter_context(Postgres())
    world.names.put_namespace("users", PRESETS["username"])
    eu.server.execute("ALTER SYSTEM SET wal_level = logical")
    eu.server.stop()
    eu.server.start()
    eu.app, eu.root = eu.connect(), eu.connect("postgres")
    eu.root.execute("CREATE PUBLICATION rows FOR TABLE users")
    subscriber.execute(
        "CREATE TABLE users (id integer PRIMARY KEY, name text UNIQUE, seen integer)"
    )
    subscribe = (
        f"CREATE SUBSCRIPTION rows CONNECTION '{eu.url_of('postgres')}' PUBLICATION rows "
        "WITH (copy_data = false)"
    )

    def wait_for_row(name: str) -> None:
        query = f"SELECT 1 FROM users WHERE name = '{name}'"
        eventually(lambda: subscriber.execute(query), "replication", 60)

    world.protect("--home", "true")
    with eu.server.going_back():
        subscriber.execute(subscribe)
        eu.connect().execute("INSERT INTO users VALUES (1000, 'carol')")
        wait_for_row("carol")
        held(world.names, "users")
        subscriber.execute("DROP SUBSCRIPTION rows")
    subscriber.execute(subscribe)
    assert eu.wait_for_comparison(world.names).without_row == 1
    eu.app = eu.connect()
    assert eu.fails("INSERT INTO users (name) VALUES ('carol')") == TAKEN
    sign_up(eu, "marker")
    wait_for_row("marker")
