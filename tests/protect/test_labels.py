"""One server has a label, lost commits heal, and agents compare by themselves."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from namestore import PRESETS, NameStore, ServerState
from namestore._config import dev_config
from namestore.backup.rebuild import NEWEST
from namestore.claims import SOURCES
from namestore.errors import WrongDatabase
from namestore.localcluster.process import HOST
from namestore.protect import install
from namestore.protect.settler import Database
from namestore.server.recovery.restore import restore
from tests.support.eventually import eventually
from tests.support.postgres import Postgres
from tests.support.protected import (
    TAKEN,
    UNAVAILABLE,
    USERS,
    Site,
    assert_agree,
    held,
    new_table,
    outcome,
    refusal,
    run_cli,
)
from tests.support.served_node import served_node

pytestmark = [pytest.mark.slow, pytest.mark.full]

NewSite = Callable[..., Site]


@pytest.fixture(scope="module")
def server() -> Iterator[Postgres]:
    with Postgres() as running:
        yield running


@pytest.fixture
def site(new_site: NewSite, server: Postgres) -> Site:
    made = new_site(server)
    made.start_agents("--timeout", "60")
    return made


def reconnect(site: Site) -> None:
    site.app, site.root = site.connect(), site.connect("postgres")


def wait_until_healed(names: NameStore, site: Site) -> None:
    site.wait_for_reports()
    since = names.databases.get(site.name).since_revision
    query = f"SELECT 1 FROM namestore_data.progress WHERE position >= {since}"
    eventually(lambda: site.run(query), "healing", 60)


@contextmanager
def lost(names: NameStore, site: Site, namespace: str) -> Iterator[None]:
    """The database loses the commits of the block."""
    site.wait_for_reports()
    with site.server.going_back():
        reconnect(site)
        site.wait_for_reports()
        yield
        held(names, namespace)
    reconnect(site)
    wait_until_healed(names, site)


def test_lost_commits_heal(names: NameStore, site: Site, us: Site) -> None:
    t = new_table(site, us)
    site.run(f"INSERT INTO {t} (name) VALUES ('renamed'), ('deleted'), ('taken'), ('passed')")
    with lost(names, site, t):
        site.run(f"UPDATE {t} SET name = 'anew' WHERE id = 1; DELETE FROM {t} WHERE id > 1")
        site.run(f"INSERT INTO {t} VALUES (98, 'lost'), (99, 'passed')")
        held(names, t)
        us.run(f"INSERT INTO {t} (name) VALUES ('taken')")
    assert [each.database for each in names.lookup(f"{t}:taken").shared_with] == [site.name]
    us.run(f"DELETE FROM {t}")
    assert_agree(names, t, site)
    assert us.fails(f"INSERT INTO {t} (name) VALUES ('lost')") == TAKEN
    site.run(f"UPDATE {t} SET name = 'anew' WHERE id = 1; INSERT INTO {t} (name) VALUES ('lost')")


def test_healing_keeps_the_names_of_other_spellings_columns_and_tables(
    names: NameStore, site: Site
) -> None:
    t = new_table(site, options=("--owner-prefix", ""))
    names.put_namespace(t, PRESETS["username"])
    columns = "(id uuid DEFAULT gen_random_uuid(), name text)"
    teams = new_table(site, columns=columns, options=("--namespace", t))
    site.run(f"INSERT INTO {t} (name) VALUES ('Alice'); INSERT INTO {teams} (name) VALUES ('reds')")
    with lost(names, site, t):
        site.run(f"UPDATE {t} SET name = 'alice'; UPDATE {teams} SET name = 'Reds'")
        identity = names.databases.get(site.name).identity
        names.adopt([(f"{t}:unprotected", "club-1")], database=site.name, identity=identity)
    assert {each.lower() for each in held(names, t)} == {"alice", "reds", "unprotected"}


def test_healing_releases_nothing_during_a_gap(names: NameStore, site: Site) -> None:
    t = new_table(site)
    site.run(f"INSERT INTO {t} (name) VALUES ('old')")
    site.run(f"ALTER TABLE {t} DISABLE TRIGGER namestore_1_delete")
    with lost(names, site, t):
        site.run(f"UPDATE {t} SET name = 'new'")
    assert held(names, t).keys() == {"old", "new"}


def test_healing_releases_nothing_that_a_field_may_have(names: NameStore, site: Site) -> None:
    t = new_table(site, options=("--owner-prefix", ""))
    site.run(f"""
        CREATE TABLE {SOURCES} (namespace, schema_name, table_name, column_name)
        AS VALUES ('{t}', 'public', 'teams', 'name')""")
    with lost(names, site, t):
        identity = names.databases.get(site.name).identity
        names.adopt([(f"{t}:reds", "7")], database=site.name, identity=identity)
    assert held(names, t).keys() == {"reds"}


@pytest.mark.parametrize(
    ("hosts", "reported"),
    (("localhost", ()), ("%2Frun", ()), ("db:1", ("db:1",)), ("a:1,b:2", ("a:1", "b:2"))),
)
def test_an_agent_reports_no_address_that_a_clone_has_too(
    hosts: str, reported: tuple[str, ...]
) -> None:
    assert Database(f"postgresql://{hosts}/eu").hosts == reported


def test_a_restart_together_with_the_agent_needs_no_person(names: NameStore, site: Site) -> None:
    t = new_table(site)
    site.wait_for_reports()
    site.agents[0].kill()
    site.server.kill()
    site.server.start()
    site.start_agents()
    reconnect(site)
    insert = f"INSERT INTO {t} (name) VALUES ('ann')"
    eventually(lambda: outcome(site.app, insert) == "ok", "a sign-up", 60, 0.2)
    assert_agree(names, t, site)


def test_a_clone_is_refused_until_it_replaces_its_original_and_that_can_be_undone(
    names: NameStore, site: Site, new_site: NewSite
) -> None:
    t = new_table(site)
    site.run(f"INSERT INTO {t} (name) VALUES ('ann')")
    with Postgres(site.server) as other:
        other.promote()
        clone = new_site(other, like=site)
        site.run(f"INSERT INTO {t} (name) VALUES ('newer')")
        assert_agree(names, t, site)
        site.wait_for_reports()
        site.agents[0].kill()
        original = names.databases.get(site.name)
        clone.start_agents()
        clone.use_own_agents()

        def silence() -> float:
            refused = names.databases.get(site.name).refused
            return (refused[0].time - original.last_report).total_seconds() if refused else 0

        eventually(lambda: silence() > 2, "a refusal although the holder is silent", 60)
        assert "replace" in str(refusal(clone.app, f"DELETE FROM {t}").message_detail)
        assert "replace" in clone.agents[0].get("/healthz")[1]
        assert "replace" in clone.try_protect(f"{t}.name", "--release").text
        assert_agree(names, t, site)

        site.start_agents()
        clone.protect(f"{t}.name", "--replaces")
        clone.run(f"UPDATE {t} SET name = 'scrubbed'")
        assert site.fails(f"DELETE FROM {t}") == UNAVAILABLE
        assert_agree(names, t, clone)

        names.databases.replace(site.name, original.identity)
        wait_until_healed(names, site)
        assert_agree(names, t, site)


def test_a_successor_can_restart_before_its_agent_has_reported(
    names: NameStore, site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    t = new_table(site)
    site.agents[0].kill()
    names.databases.replace(site.name, "former/server")
    with install.connected(site.url) as db, install.entered(db) as settings:
        names.databases.replace(site.name, settings.server)  # as by a `protect` that was killed
    monkeypatch.setattr("namestore.protect.routes.wait_for_agent", lambda *_, **__: None)
    site.protect(f"{t}.name", "--replaces")
    site.server.kill()
    site.server.start()
    site.start_agents()
    reconnect(site)
    insert = f"INSERT INTO {t} (name) VALUES ('ann')"
    eventually(lambda: outcome(site.app, insert) == "ok", "a sign-up", 60, 0.2)


def test_a_second_database_cannot_use_a_label(
    names: NameStore, us: Site, new_site: NewSite
) -> None:
    t, other = new_table(us), new_site()
    us.run(f"INSERT INTO {t} (name) VALUES ('ann')")
    other.run(f"CREATE TABLE {t} {USERS}")
    for option in ("--dry-run", "--release"):
        assert "replace" in other.try_protect(f"{t}.name", "--database", us.name, option).text
    assert other.run("SELECT to_regnamespace('namestore_data')") == [None]
    assert_agree(names, t, us)
    us.unprotect(f"{t}.name")
    assert t not in [each.name for each in names.databases.get(us.name).namespaces]


@pytest.mark.parametrize("mishap", ("restart", "failover", "late failover"))
def test_an_admitted_dump_heals_and_ends_the_claims_of_its_original(
    names: NameStore, site: Site, new_site: NewSite, mishap: str
) -> None:
    """Its agent and its server crash just as it is admitted."""
    t = new_table(site)
    site.wait_for_reports()
    site.run(f"INSERT INTO {t} (name) VALUES ('ann')")
    site.server.run("pg_dump", "-Fc", "-f", site.name, site.url_of("postgres"))
    site.run(f"DELETE FROM {t}")
    assert_agree(names, t, site)
    site.run(f"BEGIN; INSERT INTO {t} (name) VALUES ('open')")
    copy = new_site(site.server, like=site)
    site.server.run("pg_restore", "-e", "-d", copy.url_of("postgres"), site.name)
    other_host = f"@localhost:{site.server.port},"  # the same server under another address
    copy.agents[0].start(copy.url.replace("@", other_host) if mishap == "failover" else copy.url)
    copy.use_own_agents()
    (refused,) = eventually(lambda: names.databases.get(site.name).refused, "a refused copy", 60)
    assert refused.address.endswith(f":{site.server.port}")
    copy.agents[0].kill()
    names.databases.replace(site.name, refused.identity)
    if mishap == "late failover":  # to a standby that lacks all that the agent has written since
        former = ServerState(timeline=1, hosts=[f"{HOST}:{site.server.port}"], interval=0.5)
        names.databases.report(site.name, refused.identity, server=former)
    elif mishap == "restart":  # after the agent's first step
        install.make_original(copy.url, refused.identity)
    site.server.kill()
    site.server.start()
    reconnect(copy)
    copy.start_agents()
    wait_until_healed(names, copy)
    copy.run(f"INSERT INTO {t} (name) VALUES ('bob')")
    assert_agree(names, t, copy)


def test_after_a_gap_the_agent_registers_what_the_policy_allows(
    names: NameStore, site: Site
) -> None:
    t = new_table(site)
    names.put_namespace(t, PRESETS["username"])
    site.run(f"INSERT INTO {t} (name) VALUES ('kept'), ('gone')")
    held(names, t)
    site.run(f"""
        ALTER TABLE {t} DISABLE TRIGGER USER; DELETE FROM {t} WHERE name = 'gone';
        INSERT INTO {t} (name) VALUES ('unseen'), ('admin'), ('Kept')""")
    eventually(lambda: "without a row 1, refused 2" in site.agents[0].log.read_text(), "a log", 60)
    assert held(names, t).keys() == {"kept", "gone", "unseen"}
    assert names.databases.get(site.name).namespaces[0].comparison.differences == 3


def test_the_agent_compares_daily_and_if_the_feed_lacks_the_position(
    names: NameStore, site: Site
) -> None:
    t = new_table(site)
    site.run(f"INSERT INTO {t} (name) VALUES ('ann')")
    for cause in (
        "rules SET compare_at = compare_at - interval '1 day'",
        "progress SET position = position + 1000000",
    ):
        is_idle = "SELECT 1 FROM namestore_data.rules WHERE compare_at > now()"
        eventually(lambda query=is_idle: site.run(query), "no comparison is due", 60)
        names.release(f"{t}:ann", held(names, t)["ann"])
        site.root.execute(f"UPDATE namestore_data.{cause}")
        eventually(lambda: names.lookup(f"{t}:ann"), "the comparison", 60)


def test_rows_that_remain_after_a_reset_get_their_names_back(names: NameStore, site: Site) -> None:
    t = new_table(site)
    site.run(f"INSERT INTO {t} (name) VALUES ('ann')")
    assert_agree(names, t, site)
    assert names.databases.reset(site.name).names == 1
    eventually(lambda: names.lookup(f"{t}:ann"), "the comparison", 60)


def test_the_agent_compares_if_a_restored_registry_has_opened_without_it(
    site: Site, tmp_path: Path
) -> None:
    t, backup = new_table(site), (tmp_path / "backup").as_uri()
    assert run_cli("--endpoints", site.endpoints, "backup", "create", backup).code == 0
    site.run(f"INSERT INTO {t} (name) VALUES ('ann')")
    site.agents[0].kill()
    restore(backup, NEWEST, dev_config(tmp_path / "restored"), "dev")
    with served_node(tmp_path / "restored") as node, NameStore(node.endpoint, timeout=60) as new:
        without = [f"--without={each.label}" for each in new.databases.list()]
        assert run_cli("--endpoints", node.endpoint, "cluster", "open", "--yes", *without).code == 0
        site.start_agents("--endpoints", node.endpoint)
        eventually(lambda: new.lookup(f"{t}:ann"), "the comparison", 60)


def test_an_operator_can_confirm_a_holder_that_a_restored_registry_doubts(tmp_path: Path) -> None:
    backup = (tmp_path / "backup").as_uri()
    with served_node(tmp_path / "lost") as node:
        assert run_cli("--endpoints", node.endpoint, "backup", "create", backup).code == 0
    restore(backup, NEWEST, dev_config(tmp_path / "restored"), "dev")
    with served_node(tmp_path / "restored") as node, NameStore(node.endpoint, timeout=60) as new:
        new.databases.report("eu", "db/1", server=ServerState(5))
        for identity, ticket in (("staging/1", 9), ("db/1", 5)):
            with pytest.raises(WrongDatabase):
                new.databases.report("eu", identity, server=ServerState(ticket))
        words = "databases", "replace", "eu", "--identity", "db/1", "--yes"
        assert run_cli("--endpoints", node.endpoint, *words).code == 0
        new.databases.report("eu", "db/1", server=ServerState(5))
