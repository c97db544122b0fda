"""The registry or the route to an agent is gone. Few statements wait, and the cause is reported."""

import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from namestore import NameStore
from namestore.localcluster._process import HOST
from tests.support.eventually import eventually
from tests.support.protected import (
    UNAVAILABLE,
    USERS,
    Site,
    assert_agree,
    new_table,
    outcome,
    refusal,
    table_name,
)
from tests.support.proxy import Proxy

pytestmark = [pytest.mark.slow, pytest.mark.full]

NewSite = Callable[..., Site]


def sign_up(table: str) -> str:
    return f"INSERT INTO {table} (name) VALUES (gen_random_uuid())"


@pytest.mark.parametrize("statement_timeout", ("0", "1s"))
def test_during_an_outage_only_one_call_waits(
    names: NameStore, endpoint: str, new_site: NewSite, statement_timeout: str
) -> None:
    with Proxy(endpoint) as registry, ThreadPoolExecutor(4) as pool:
        site = new_site(endpoints=registry.address)
        site.start_agents()
        t, writers = new_table(site), [site.connect() for _ in range(4)]
        registry.swallow(new=True)
        site.run(f"SET statement_timeout = '{statement_timeout}'")
        log = site.agents[0].log
        eventually(lambda: site.fails(sign_up(t)) and "at once" in log.read_text(), "an outage", 60)
        eventually(lambda: not site.waits_for_agent(), "no call")

        probe = pool.submit(outcome, site.connect(), sign_up(t))
        eventually(site.waits_for_agent, "the probe")
        for refused in pool.map(refusal, writers, [sign_up(t)] * 4):
            assert refused.sqlstate == UNAVAILABLE
            assert "has an outage" in str(refused.message_detail)

        registry.cut()
        registry.heal()
        probe.result()
        eventually(lambda: outcome(writers[0], sign_up(t)) == "ok", "a sign-up", 60)
        assert set(pool.map(outcome, writers, [sign_up(t)] * 4)) == {"ok"}
        assert "answers again" in log.read_text()
        assert_agree(names, t, site)


def test_the_wait_for_a_frozen_agent_ends(eu: Site) -> None:
    version = eu.app.info.server_version // 10000
    if version == 16:
        pytest.skip("on PostgreSQL 16, only statement_timeout ends this wait")
    with Proxy(eu.agents[0].address) as route:
        t = new_table(eu, options=("--agent", route.address))
        granted, failed, waiting = (eu.connect() for _ in range(3))
        granted.execute(f"BEGIN; {sign_up(t)}")
        route.cut()
        caught = f"DO $$ BEGIN {sign_up(t)}; EXCEPTION WHEN system_error THEN END $$"
        failed.execute(f"BEGIN; {caught}")
        waiting.execute(f"SET statement_timeout = '60s'; BEGIN; {caught}; SELECT pg_sleep(1)")
    with socket.create_server((HOST, route.port)):  # the kernel accepts, and nothing answers
        began = time.monotonic()
        assert outcome(waiting, sign_up(t)) == (UNAVAILABLE if version < 16 else "25P04")
        assert version < 16 or time.monotonic() - began > 6.9  # no earlier timer has ended it
        waiting.close()
    # These transactions are older than the limit, which must have ended with their calls.
    assert [outcome(each, "COMMIT") for each in (granted, failed)] == ["ok", "ok"]


@pytest.mark.usefixtures("impatient")
def test_protect_needs_an_agent_of_this_database_and_role(eu: Site, new_site: NewSite) -> None:
    site = new_site()
    site.run(f"CREATE TABLE t {USERS}")
    site.agents[0].start(site.url_of(site.app_role))
    for address in ("127.0.0.1:1", eu.agents[0].address, site.agents[0].address):
        for options in ((), ("--dry-run",)):
            ran = site.try_protect("t.name", "--agent", address, *options)
            assert (ran.code, f"cannot use the agent at {address}" in ran.text) == (2, True)
    assert not site.run("SELECT 1 FROM pg_namespace WHERE nspname ~ 'namestore'")


def test_protect_and_an_agent_wait_for_each_other(new_site: NewSite) -> None:
    site, t = new_site(), table_name()
    site.run(f"CREATE TABLE {t} {USERS}")
    site.start_agents(sweep=0.1)
    with Proxy(site.agents[0].address) as route, ThreadPoolExecutor() as pool:
        route.cut()
        protecting = pool.submit(site.protect, f"{t}.name", "--agent", route.address, "--dry-run")
        time.sleep(1.5)
        route.heal()
        protecting.result()
    log = site.agents[0].log.read_text()
    assert log.count("no column is protected") == 1
    assert all(" INFO " in line for line in log.splitlines())


def test_a_lost_route_is_reported(eu: Site) -> None:
    agent = eu.agents[0]

    def reports(text: str, state: str) -> None:
        eventually(lambda: text in agent.get("/healthz")[1], f"the agent reports {text!r}", 60)
        eventually(lambda: agent.metric(f'namestore_agent_routes{{state="{state}"}}'), state)
        assert agent.get("/readyz")[0] == 200  # or a load balancer would keep the route closed

    with Proxy(agent.address) as route:
        new_table(eu, options=("--agent", route.address))
        route.cut()
        reports(f"cannot use the agent at {route.address}", "broken")
        route.heal()
        reports("ok\n", "working")
        right = "EXECUTE ON FUNCTION dblink.dblink_get_connections"
        eu.root.execute(f"REVOKE {right} FROM {eu.installer}")
        reports("permission denied", "broken")
        eu.root.execute(f"GRANT {right} TO {eu.installer}")


def test_the_claim_of_a_lost_call_counts_as_rolled_back(names: NameStore, eu: Site) -> None:
    """Otherwise, it could arrive after the row's deletion, and keep the name for ever."""
    t = new_table(eu, options=("--agent", f"127.0.0.1:1,{eu.agents[0].address}"))
    with eu.root.transaction():
        eu.root.execute(sign_up(t))
        query = "SELECT oid::regclass::text FROM pg_class WHERE relname = 'namestore_claims'"
        ((table,),) = eu.root.execute(query)
        kept = eu.root.execute(
            f"SELECT id FROM {table} WHERE split_part(id, '.', 2) = pg_current_xact_id()::text"
        ).fetchall()
        claims = names.claims.list(eu.name, owner=f"{eu.name}.{t}.1")
        assert kept == [(each.claim_id,) for each in claims]
    assert_agree(names, t, eu)
