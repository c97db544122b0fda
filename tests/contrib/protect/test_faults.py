"""Processes die and hang. Changes fail closed, and rows and registry agree again without help."""

import os
import random
import signal
import socket
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import psycopg
import pytest

from namestore import NameStore
from namestore.localcluster._cluster import LocalCluster
from namestore.localcluster._process import HOST
from tests.support.cluster import SERVE_SECONDS, running_cluster
from tests.support.databases import pgbouncer
from tests.support.eventually import eventually
from tests.support.postgres import Postgres
from tests.support.protected import (
    TAKEN,
    UNAVAILABLE,
    Site,
    assert_agree,
    new_table,
    outcome,
    refusal,
)

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.full]

NewSite = Callable[..., Site]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with running_cluster(tmp_path_factory.mktemp("faults") / "cluster") as running:
        yield running


@pytest.fixture(scope="module")
def endpoint(cluster: LocalCluster) -> str:
    return cluster.endpoints


@contextmanager
def paused(cluster: LocalCluster) -> Iterator[None]:
    for node_id in cluster.node_ids:
        cluster.pause(node_id)
    try:
        yield
    finally:
        for node_id in cluster.node_ids:
            cluster.resume(node_id)
    cluster.wait_until_serving(timeout=SERVE_SECONDS)


def test_without_the_registry_only_changes_of_names_fail(
    cluster: LocalCluster, names: NameStore, new_site: NewSite
) -> None:
    site = new_site()
    site.start_agents("--timeout", "2")
    t = new_table(site)
    eventually(lambda: outcome(site.app, f"INSERT INTO {t} (name) VALUES ('old')") == "ok", "a row")

    def abandoned() -> float:
        return site.agents[0].metric('namestore_agent_calls_total{result="abandoned"}')

    def abandons_a_call(end: str, code: str, before: float) -> bool:
        """A busy agent can see the database hang up before it begins the call, and counts none."""
        victim = site.connect()
        pid = victim.info.backend_pid
        writing = pool.submit(outcome, victim, f"UPDATE {t} SET name = '{end}'")
        eventually(site.waits_for_agent, "a call of the agent")
        site.root.execute(f"SELECT pg_{end}_backend({pid})")
        assert writing.result() == code
        return abandoned() > before

    with paused(cluster), ThreadPoolExecutor() as pool:
        site.run(f"UPDATE {t} SET seen = 1")
        assert site.fails(f"DELETE FROM {t}") == UNAVAILABLE
        # Otherwise, these would end with the agent's answer, as the one above.
        site.agents[0].kill()
        site.start_agents("--timeout", "60")
        assert site.fails(f"SET statement_timeout = 2000; UPDATE {t} SET name = 'a'") == "57014"
        eventually(abandoned, "the database did not wait")
        for end, code in (("cancel", "57014"), ("terminate", "57P01")):
            eventually(partial(abandons_a_call, end, code, abandoned()), f"a call ends by {end}")
        assert not site.links_of(site.app)
    site.run(f"INSERT INTO {t} (name) VALUES ('a'), ('cancel'), ('terminate')")
    assert_agree(names, t, site)


def test_an_election_fails_no_sign_up(cluster: LocalCluster, names: NameStore, eu: Site) -> None:
    t, writers = new_table(eu), [eu.connect() for _ in range(4)]
    inserts = [f"INSERT INTO {t} (name) VALUES ('n{n}')" for n in range(4)]
    cluster.kill(leader := cluster.wait_for_leader(timeout=SERVE_SECONDS))
    try:
        with ThreadPoolExecutor(4) as pool:
            assert set(pool.map(outcome, writers, inserts)) == {"ok"}
    finally:
        cluster.start(leader)
    assert_agree(names, t, eu)


def test_the_second_agent_takes_over(names: NameStore, new_site: NewSite) -> None:
    site = new_site(agents=2)
    site.start_agents()
    t, (first, second) = new_table(site), site.agents
    for how in (signal.SIGSTOP, signal.SIGKILL):
        first.send(how)
        site.run(f"SET statement_timeout = '25s'; INSERT INTO {t} (name) VALUES ('{how.name}')")
    undone = site.connect()
    undone.execute(f"BEGIN; INSERT INTO {t} (name) VALUES ('undone')")
    site.run(f"BEGIN; UPDATE {t} SET name = 'renamed' WHERE id = 1")
    second.kill()
    site.run("COMMIT")
    undone.close()
    assert site.fails(f"INSERT INTO {t} (name) VALUES ('a')") == UNAVAILABLE
    site.run(f"UPDATE {t} SET seen = 1")
    first.kill()
    first.start(site.url)
    assert_agree(names, t, site)


def test_an_agent_whose_machine_is_gone_is_skipped(names: NameStore, new_site: NewSite) -> None:
    site = new_site()
    site.start_agents("--timeout", "60")
    # With its queue full, a socket ignores new connections.
    with socket.create_server((HOST, 0), backlog=0) as gone, socket.socket() as queued:
        queued.connect(gone.getsockname())
        agents = f"{HOST}:{gone.getsockname()[1]},{site.agents[0].address}"
        t = new_table(site, options=("--agent", agents))
        site.run(f"SET statement_timeout = '60s'; INSERT INTO {t} (name) VALUES ('a')")
    assert_agree(names, t, site)


def test_a_name_is_free_only_once_its_deletion_is_on_disk(
    names: NameStore, new_site: NewSite
) -> None:
    site = new_site()
    site.root.execute(f"ALTER DATABASE {site.database} SET synchronous_commit = off")
    site.start_agents("--timeout", "60")
    t = new_table(site)
    site.run(f"INSERT INTO {t} (name) VALUES ('a')")
    assert_agree(names, t, site)
    ((writer,),) = site.root.execute(
        "SELECT pid FROM pg_stat_activity WHERE backend_type = 'walwriter'"
    )
    os.kill(writer, signal.SIGSTOP)  # it would write the commit to disk within a second
    try:
        with site.app.transaction():
            site.run(f"DELETE FROM {t}")
            site.run("SET LOCAL synchronous_commit = off")
            (deleted,) = site.run("SELECT pg_current_wal_insert_lsn()::text")
        eventually(lambda: not names.lookup(f"{t}:a"), "the name is free", 60)
        assert site.run(f"SELECT pg_current_wal_flush_lsn() > '{deleted}'") == [True]
    finally:
        os.kill(writer, signal.SIGCONT)


def test_prepared_transactions_crashes_clones_and_failovers(
    names: NameStore, new_site: NewSite
) -> None:
    with Postgres() as primary:
        primary.execute("ALTER SYSTEM SET max_prepared_transactions = 2")
        primary.execute("ALTER SYSTEM SET wal_keep_size = '1GB'")
        primary.stop()
        primary.start()
        site = new_site(primary)
        site.start_agents()
        t, agent = new_table(site), site.agents[0]
        agent.kill()
        with Postgres(primary, start=False) as standby:
            hosts = f"{primary.port},127.0.0.1:{standby.port}/"
            agent.start(site.url.replace(f"{primary.port}/", hosts), sweep=0.1)
            for name in ("yes", "no"):
                site.run(
                    f"BEGIN; INSERT INTO {t} (name) VALUES ('{name}'); PREPARE TRANSACTION '{name}'"
                )
            site.run(f"BEGIN; INSERT INTO {t} (name) VALUES ('crashed')")
            primary.kill()
            primary.start()
            site.app, site.root = site.connect(), site.connect("postgres")
            eventually(lambda: not names.lookup(f"{t}:crashed"), "a sweep after the crash", 60)
            assert all(names.lookup(f"{t}:{name}").pending for name in ("yes", "no"))
            site.run("COMMIT PREPARED 'yes'")
            site.run("ROLLBACK PREPARED 'no'")
            site.run(f"INSERT INTO {t} (name) VALUES ('restarted')")
            assert_agree(names, t, site)

            with Postgres(primary) as other:
                other.promote()
                clone = new_site(other, like=site)
                detail = refusal(clone.app, f"DELETE FROM {t}").message_detail
                assert "does not serve" in str(detail)
                clone.root.execute("DELETE FROM namestore_data.namestore_claims")  # old ids
                assert clone.unprotect(f"{t}.name").code == 0
                clone.run(f"DELETE FROM {t}")
            assert_agree(names, t, site)

            standby.start()
            promoted = new_site(standby, like=site)
            eventually(lambda: len(promoted.run(f"SELECT 1 FROM {t}")) == 2, "replication", 60)
            standby.promote()
            for _ in range(50):  # so that the standby has not used the next transaction's number
                site.run("SELECT pg_current_xact_id()")
            site.run(f"BEGIN; INSERT INTO {t} (name) VALUES ('lost')")
            primary.kill()
            promoted.run(f"INSERT INTO {t} (name) VALUES ('promoted')")
            assert_agree(names, t, promoted)


def test_writers_and_the_agent_can_use_a_pool(
    names: NameStore, postgres: Postgres, new_site: NewSite
) -> None:
    site = new_site()
    with pgbouncer(postgres, site.database) as url, ThreadPoolExecutor(2) as pool:
        site.url = url
        site.start_agents("--timeout", "60")
        t = new_table(site)

        def write(_: int) -> list[str]:
            with psycopg.connect(url, autocommit=True, prepare_threshold=None) as db:
                return [outcome(db, f"INSERT INTO {t} (name) VALUES ('n{n}')") for n in range(10)]

        seen = Counter(each for part in pool.map(write, range(4)) for each in part)
        assert seen == {"ok": 10, TAKEN: 30}
        assert_agree(names, t, site)


def test_a_race_under_kills_leaves_each_name_one_row(
    cluster: LocalCluster, names: NameStore, new_site: NewSite
) -> None:
    sites = [new_site(agents=2), new_site()]
    for site in sites:
        site.start_agents()
    t, done, seen = new_table(*sites), threading.Event(), Counter[str]()

    def statement(draw: random.Random) -> str:
        a, b = (f"'n{draw.randrange(25)}'" for _ in range(2))
        return draw.choice(
            (
                f"INSERT INTO {t} (name) VALUES ({a})",
                f"INSERT INTO {t} (name) VALUES ({a}), ({b})",
                f"UPDATE {t} SET name = {a} WHERE name = {b}",
                f"DELETE FROM {t} WHERE name IN ({a}, {b})",
                f"SAVEPOINT s; UPDATE {t} SET name = {a} WHERE name = {b}; ROLLBACK TO s",
            )
        )

    def write(number: int) -> None:
        site, draw = sites[number % 2], random.Random(number)
        db = site.connect()
        while not done.is_set():
            db = site.connect() if db.closed else db
            end = "COMMIT" if draw.random() < 0.8 else "ROLLBACK"
            steps = [statement(draw) for _ in range(draw.randint(1, 3))]
            seen[outcome(db, "; ".join(["BEGIN", *steps, end]))] += 1
            outcome(db, "ROLLBACK")

    def let_them_write() -> None:
        goal = seen["ok"] + 40
        eventually(lambda: seen["ok"] >= goal, "40 more transactions", 120)
        for site in sites:
            site.root.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = %s "
                "AND backend_xid IS NOT NULL",
                [site.app_role],
            )

    for site in sites:  # a deadlock would pause two writers for a second
        site.root.execute(f"ALTER ROLE {site.app_role} SET deadlock_timeout = 50")
    with ThreadPoolExecutor(6) as pool:
        writers = [pool.submit(write, number) for number in range(6)]
        try:
            for site in (*sites, None, sites[0]):
                let_them_write()
                if site is None:
                    cluster.kill(leader := cluster.wait_for_leader(timeout=SERVE_SECONDS))
                    let_them_write()
                    cluster.start(leader)
                else:
                    site.agents[0].kill()
                    site.agents[0].start(site.url)
            let_them_write()
        finally:
            done.set()
        for writer in writers:
            writer.result()
    assert seen.keys() <= {"ok", TAKEN, UNAVAILABLE, "40P01", "57P01", "55006", "lost"}, seen
    assert seen[TAKEN]
    assert_agree(names, t, *sites)
