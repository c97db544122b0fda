"""A row gets its name although writers keep it locked in turns."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from namestore import NameStore
from namestore.contrib.protect import rows
from tests.support.eventually import eventually
from tests.support.protected import USERS, Site, assert_agree, held, new_table, table_name

pytestmark = [pytest.mark.slow, pytest.mark.full]

WORKS = ("healing", "comparing")


@contextmanager
def updated_all_the_time(site: Site, t: str, *labels: str, end: str = "COMMIT") -> Iterator[None]:
    """Lets three writers take turns at each row, so that one of them always waits for it."""
    done = threading.Event()

    def write(label: str) -> None:
        with site.connect() as db:
            while not done.is_set():
                update = f"UPDATE {t} SET seen = 1 WHERE name = '{label}'"
                db.execute(f"BEGIN; {update}; SELECT pg_sleep(0.1); {end}")

    with ThreadPoolExecutor(3 * len(labels)) as pool:
        writers = [pool.submit(write, label) for label in labels * 3]
        try:
            eventually(site.waits_for_lock, "the writers take turns")
            yield
        finally:
            done.set()
    for writer in writers:
        writer.result()  # no writer has failed, as in a deadlock


def with_missing_name(names: NameStore, site: Site, work: str) -> str:
    """Creates a protected table in which Ann's row lacks its name. Returns the table.

    No agent runs afterwards. The next agent finds the row by `work`.
    """
    site.start_agents()
    t = new_table(site)
    site.wait_for_comparison(names)
    site.run(f"INSERT INTO {t} (name) VALUES ('ann')")
    owner = held(names, t)["ann"]
    for agent in site.agents:
        agent.kill()
    names.release(f"{t}:ann", owner)
    if work == "comparing":  # the feed lacks this position, so healing leaves all to a comparison
        site.root.execute("UPDATE namestore_data.progress SET position = position + 1000000")
    return t


@pytest.mark.parametrize(
    ("columns", "end"),
    ((USERS, "COMMIT"), (USERS.replace("PRIMARY KEY", ""), "COMMIT"), (USERS, "ROLLBACK")),
    ids=("usual", "no index", "writers roll back"),
)
def test_protect_registers_rows_that_are_updated_all_the_time(
    names: NameStore, eu: Site, columns: str, end: str
) -> None:
    t = table_name()
    eu.run(f"CREATE TABLE {t} {columns}; INSERT INTO {t} (name) VALUES ('ann'), ('bob'), ('cat')")
    with updated_all_the_time(eu, t, "ann", "cat", end=end):
        eu.protect(f"{t}.name")
    assert_agree(names, t, eu)


def test_abandoned_transactions_hide_no_other_row(
    names: NameStore, eu: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rows, "_WAITING_SECONDS", 0.1)
    monkeypatch.setattr(rows, "_WRITER_SECONDS", 1)
    t = table_name()
    eu.run(f"CREATE TABLE {t} {USERS}")
    eu.run(f"INSERT INTO {t} (name) SELECT 'user' || generate_series(1, 1500)")
    abandoned = [eu.connect() for _ in range(5)]
    for number, db in enumerate(abandoned):
        db.execute(f"BEGIN; SELECT FROM {t} WHERE id < 1499 AND id % 5 = {number} FOR UPDATE")
    with updated_all_the_time(eu, t, "user1500"):
        ran = eu.try_protect(f"{t}.name")
    for db in abandoned:
        db.close()
    assert held(names, t).keys() == {"user1499", "user1500"}
    assert ran.code == 1
    assert f"pending  '{t}:user1'  row's owner '{eu.name}.{t}.1'" in ran.text


@pytest.mark.parametrize("work", WORKS)
def test_an_agent_registers_a_row_that_is_updated_all_the_time(
    names: NameStore, new_site: Callable[..., Site], work: str
) -> None:
    t = with_missing_name(names, site := new_site(), work)
    with updated_all_the_time(site, t, "ann", end="SELECT pg_sleep(0.3); ROLLBACK"):
        site.start_agents()
        eventually(lambda: f"{t}:ann" in names, "the row has its name", 60)
    assert "given way" not in site.agents[0].log.read_text()  # writers are no migration


@pytest.mark.parametrize("work", WORKS)
def test_an_agent_that_waits_for_a_row_gives_way_to_a_migration(
    names: NameStore, new_site: Callable[..., Site], work: str
) -> None:
    """Both agents heal at once. If one ended the other's session, that would log a failure."""
    t = with_missing_name(names, site := new_site(agents=2), work)
    migration = site.connect("postgres")
    # The two wait for each other. Only the agent shall end that, however slow the machine is.
    migration.execute("SET deadlock_timeout = '1min'")
    migration.execute(f"BEGIN; UPDATE {t} SET seen = 1")
    site.start_agents()
    waiting = (  # for so long that PostgreSQL has already checked the agent's wait for a deadlock
        "SELECT FROM pg_locks WHERE waitstart < now() - interval '2 seconds' "
        f"AND {migration.info.backend_pid} = ANY (pg_blocking_pids(pid))"
    )
    eventually(lambda: site.root.execute(waiting).fetchall(), "the agent waits for the row", 60)
    migration.execute(f"SET lock_timeout = '10s'; ALTER TABLE {t} ADD bio text; COMMIT")
    eventually(lambda: f"{t}:ann" in names, "the row has its name", 120)
    for agent in site.agents:
        assert "has failed" not in agent.log.read_text()
