"""A statement with many rows shares its calls of the registry, and is settled without a stall."""

import json
import random
from collections.abc import Callable
from dataclasses import asdict
from itertools import count
from typing import Any

import pytest

import namestore as sync
from namestore import PRESETS, Policy
from namestore.aio import NameStore
from namestore.api.limits import BATCH_REQUESTS_MAX, CLAIMS_MAX
from namestore.contrib.protect.calls import Call, QueuedChange
from namestore.contrib.protect.schema import VERSION, Settings
from namestore.contrib.protect.settler import AgentConnection, Settler
from namestore.testing import MemoryStore, registry
from tests.contrib.protect.test_settling import sweep_and_settle
from tests.support.eventually import eventually
from tests.support.late_settles import late_settles
from tests.support.protected import (
    INVALID,
    TAKEN,
    Site,
    assert_agree,
    new_table,
    refusal,
    table_name,
)

SETTINGS = Settings(VERSION, "eu", "0" * 12, False, [], "", "db/server")
CLAIMS, CHANGES = "namestore_data.namestore_claims", "namestore_data.changes"
_ids = count()


def change(key: object, old: str | None, new: str | None) -> dict[str, Any]:
    rows = [[str(key), name] if name else None for name in (old, new)]
    return asdict(QueuedChange("", 0, "user", "", *rows))


def next_round(names: NameStore, changes: list[Any], probed: list[str]) -> Call:
    """Returns the call that the triggers make, in a transaction that has made the probed claims."""
    changes = [each | {"id": f"{SETTINGS.identity}.1.{next(_ids):032}"} for each in changes]
    kept = dict.fromkeys(probed, True)
    request = {"changes": changes, "kept": kept, "options": "", "trusted": []}
    return Call(names, SETTINGS, json.dumps(request).encode())


async def run_statement(names: NameStore, changes: list[Any]) -> str:
    """Makes all rounds of a statement, and settles it. Returns the kind of its last answer."""
    answer: dict[str, Any] = {"again": changes, "probe": []}
    claim_ids: list[str] = []
    while answer.get("again"):
        call = next_round(names, answer["again"], answer["probe"])
        answer = await call.answer()
        claim_ids += call.claim_ids
    if claim_ids:
        outcome = "committed" if "again" in answer else "rolled_back"
        await names.claims.settle("eu", identity=SETTINGS.server, **{outcome: claim_ids})
    return "granted" if "again" in answer else next(iter(answer))


@pytest.mark.parametrize("new", (None, "bob"), ids=("deletion", "rename"))
@pytest.mark.parametrize("ending", ("", "\n"), ids=("registered", "malformed"))
async def test_rows_that_give_their_names_up_wait_for_one_call(
    namestore: MemoryStore, new: str | None, ending: str
) -> None:
    """Malformed old names take another round, but not a round trip each."""
    names, keys = namestore.aio, range(CLAIMS_MAX)
    await names.databases.register_many([(f"user:ann{n}", str(n)) for n in keys], database="eu")
    changes = [change(n, f"ann{n}{ending}", new and f"{new}{n}") for n in keys]
    with late_settles() as late:
        answer = await next_round(names, changes, []).answer()
        assert late.waited_for() == ["Claim"]
    assert len(answer["again"]) == (CLAIMS_MAX if ending else 0)
    assert await run_statement(names, answer["again"]) == "granted"


def random_statement(chance: random.Random, table: dict[str, str | None]) -> list[Any]:
    """Changes some rows of `table`, and returns their changes. A row can change several times."""
    changes = []
    for _ in range(chance.randint(2, 5)):
        key = chance.choice(list(table))
        old = table[key]
        new = chance.choice((None, None, "admin", "alice", "Alice", "bobby", "carol", "david"))
        if old and chance.random() < 0.3:  # it moves to another partition
            changes += [change(key, old, None), change(key, None, old)]
        elif new != old:
            changes.append(change(key, old, new))
            table[key] = new
    return changes


async def outcomes(seed: int, *, is_alone: bool) -> list[object]:
    """Runs random statements on old rows, of which one has a reserved word."""
    chance, found = random.Random(seed), []
    table: dict[str, str | None] = {"1": "admin", "2": "alice", "3": "bobby"}
    with registry() as store:
        names = store.aio
        rows = [(f"user:{name}", key) for key, name in table.items()]
        await names.put_namespace("user", chance.choice((PRESETS["username"], Policy("exact"))))
        await names.databases.register_many(rows, database="eu", override=True)
        for _ in range(8):
            changed = dict(table)
            changes = [each | {"is_alone": is_alone} for each in random_statement(chance, changed)]
            outcome = await run_statement(names, changes)
            if outcome == "granted":
                table = changed
            held = [(each.local_part, each.owner) async for each in names.list("user:")]
            expected = [(name, key) for key, name in table.items() if name]
            assert sorted(held) == sorted(expected)
            found.append((outcome, [(each["old"], each["new"]) for each in changes]))
    return found


@pytest.mark.parametrize("seed", range(3))
async def test_changes_in_a_group_are_decided_as_they_are_one_by_one(seed: int) -> None:
    assert await outcomes(seed, is_alone=False) == await outcomes(seed, is_alone=True)


@pytest.mark.slow
@pytest.mark.full
def test_rows_keep_names_from_before_the_policy_when_they_change_their_partition(
    names: sync.NameStore, eu: Site
) -> None:
    """PostgreSQL deletes each row and inserts it, and the policy would refuse two new names."""
    t = table_name()
    names.put_namespace(t, PRESETS["username"])
    eu.run(f"""
        CREATE TABLE {t} (id integer, name text, part integer) PARTITION BY LIST (part);
        CREATE TABLE {t}_1 PARTITION OF {t} FOR VALUES IN (1);
        CREATE TABLE {t}_2 PARTITION OF {t} FOR VALUES IN (2);
        INSERT INTO {t} VALUES (1, 'admin', 1), (2, 'no!good', 1);
        INSERT INTO {t} SELECT n, 'alice' || n * 7, 1 FROM generate_series(3, {CLAIMS_MAX}) n""")
    eu.protect(f"{t}.name")
    eu.run(f"UPDATE {t} SET part = 2")
    assert_agree(names, t, eu)

    # The policy still judges new names, and the error is about the right row of its group.
    names.register(f"{t}:stranger")
    for name, code in (("not!good", INVALID), ("stranger", TAKEN)):
        new_name = f"CASE id WHEN 60 THEN '{name}' ELSE name END"
        error = refusal(eu.app, f"UPDATE {t} SET part = 1, name = {new_name}")
        assert (error.sqlstate, f"({name})" in error.message_detail) == (code, True)
    names.release(f"{t}:stranger")
    assert_agree(names, t, eu)


@pytest.fixture
def in_use(new_site: Callable[..., Site]) -> Site:
    """A database without an agent, whose claims and changes have a page, but no living row."""
    site = new_site()
    site.start_agents()
    new_table(site)
    site.agents[0].kill()
    for table, row in ((CLAIMS, "''"), (CHANGES, "'1', 1")):
        site.root.execute(f"ALTER TABLE {table} SET (autovacuum_enabled = off)")
        site.root.execute(f"BEGIN; INSERT INTO {table} VALUES ({row}); ROLLBACK; ANALYZE {table}")
    return site


@pytest.mark.slow
@pytest.mark.full
async def test_the_agent_reads_only_what_it_deletes_although_the_statistics_say_empty(
    namestore: MemoryStore, in_use: Site
) -> None:
    ids = [f"{SETTINGS.identity}.1.{n:032}" for n in range(2 * BATCH_REQUESTS_MAX)]
    in_use.root.execute(f"INSERT INTO {CLAIMS} SELECT unnest(%s::text[])", [ids])
    in_use.root.execute(f"INSERT INTO {CHANGES} SELECT '2', generate_series(1, {len(ids)})")

    database = AgentConnection(in_use.url)
    await sweep_and_settle(Settler(namestore.aio, database, sweep_seconds=30))
    await database.close()  # the session now reports what it has read

    def rows_read(table: str) -> int:
        query = (
            "SELECT seq_tup_read + idx_tup_fetch FROM pg_stat_user_tables "
            f"WHERE relid = '{table}'::regclass AND n_tup_del = {len(ids)}"
        )
        return eventually(lambda: in_use.root.execute(query).fetchone(), "all rows are deleted")[0]

    assert rows_read(CLAIMS) <= 3 * len(ids)  # to list an id, to lock it, and to delete it
    assert rows_read(CHANGES) <= len(ids)
