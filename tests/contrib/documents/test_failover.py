"""The scenarios while MongoDB's primary or the registry's leader fails, in both languages at once.

One failover meets killed, paused and running workers at every step.
"""

import threading
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from itertools import product
from typing import Any

import pytest

from namestore.localcluster import LocalCluster
from namestore.testing import MemoryStore
from tests.contrib.documents.scenarios import FIELDS, Programs, World, world
from tests.contrib.documents.stores import MongoDocuments
from tests.contrib.documents.test_names import Died, Site
from tests.support.cluster import SERVE_SECONDS, repair, running_cluster
from tests.support.eventually import eventually
from tests.support.mongodb import ReplicaSet, ShardedCluster

pytestmark = [pytest.mark.full, pytest.mark.cluster]

# For so long, callers reach a server that is about to fail. No check depends on this time.
_DOOMED_SECONDS = 1.0


@pytest.fixture(scope="module")
def servers() -> Iterator[ShardedCluster]:
    with ShardedCluster(members=3) as started:
        yield started


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with running_cluster(tmp_path_factory.mktemp("cluster")) as started:
        yield started


@pytest.fixture(scope="module")
def here(
    both_languages: Programs, servers: ShardedCluster, cluster: LocalCluster
) -> Iterator[World]:
    with world(MongoDocuments(servers), cluster, both_languages) as made:
        yield made


@pytest.mark.parametrize("how", ("kill", "pause"))
def test_names_stay_unique_when_the_primary_fails_with_writes_that_only_it_has(
    here: World, servers: ShardedCluster, how: str
) -> None:
    _run(here, _failing_primary(servers.shards[0], how))


@pytest.mark.parametrize("how", ("kill", "pause"))
def test_names_stay_unique_when_the_leader_fails(
    here: World, cluster: LocalCluster, how: str
) -> None:
    def fail() -> None:
        leader = cluster.wait_for_leader(timeout=SERVE_SECONDS)
        getattr(cluster, how)(leader)
        cluster.wait_for_leader(other_than=leader, timeout=SERVE_SECONDS)
        repair(cluster)

    _run(here, _soon(fail))


@pytest.mark.parametrize("late", ("prepareTransaction", "commitTransaction"))
def test_a_sweep_spares_a_sign_up_that_is_prepared_on_only_one_shard(
    servers: ShardedCluster, namestore: MemoryStore, late: str
) -> None:
    """The document's shard gets one command of the commit late.

    Without the first, a new primary must inherit the lock. Without the second, the lock is free
    before the document is visible.
    """
    locks, documents = servers.shards
    collection = servers.new_collection({"_id": 1})
    servers.client.admin.command(
        "moveChunk", collection.full_name, find={"_id": ""}, to=documents.name
    )
    site = Site(namestore, lambda: collection)
    site.users.create({"_id": "1", "username": "alice"})

    def has(shard: ReplicaSet, field: str) -> bool:
        stages = [{"$currentOp": {"allUsers": True}}, {"$match": {field: {"$gt": 0}}}]
        return any(shard.client.admin.aggregate(stages))

    async def die(commit: Callable[[], Awaitable[object]]) -> None:
        try:
            await commit()
        finally:
            raise Died

    def commit_and_die() -> None:
        with site.around("commit", die), pytest.raises(Died):
            site.users.create({"_id": "2", "username": "bob"})

    fail = partial(documents.client.admin.command, "configureFailPoint", "failCommand")
    unreachable = {"failCommands": [late], "errorCode": 6, "failInternalCommands": True}
    prepared = locks if late == "prepareTransaction" else documents
    with ThreadPoolExecutor() as threads:
        fail(mode="alwaysOn", data=unreachable)
        try:
            sign_up = threads.submit(commit_and_die)
            eventually(lambda: has(prepared, "transaction.timePreparedMicros"), "it prepares", 60)
            if prepared is locks:
                former = locks.primary()
                former.client.admin.command("replSetStepDown", 11)
                locks.primary(besides=former)
            sweep = threads.submit(site.open().sweep, grace=0)
            eventually(lambda: sweep.done() or has(prepared, "prepareReadConflicts"), "a wait", 60)
            was_spared = "user:bob" in site.held()
        finally:
            fail(mode="off")
    sign_up.result()
    eventually(lambda: not has(prepared, "transaction.timePreparedMicros"), "it ends", 60)
    site.users.sweep(grace=0)
    if prepared is locks and not collection.find_one({"_id": "2"}):  # a step-down can abort it
        site.assert_has(alice="1")
    else:
        assert was_spared
        site.assert_has(alice="1", bob="2")


@contextmanager
def _failing_primary(shard: ReplicaSet, how: str) -> Iterator[None]:
    def fail() -> None:
        getattr(primary, how)()
        for member in secondaries:
            member.replicate(True)
        shard.primary(besides=primary)
        primary.repair()

    primary = shard.primary()
    secondaries = [member for member in shard.members if member is not primary]
    for member in secondaries:
        member.replicate(False)
    with _soon(fail):
        yield
    shard.wait_until_whole()


@contextmanager
def _soon(fail: Callable[[], None]) -> Iterator[None]:
    """Calls `fail` in a thread, shortly after the block has begun."""
    timer = threading.Timer(_DOOMED_SECONDS, fail)  # pytest reports its errors
    timer.start()
    try:
        yield
    finally:
        timer.join()


def _run(here: World, outage: AbstractContextManager[None]) -> None:
    """Runs each change with a fault at each step. Running workers come first, to meet the fault."""
    pairs = {
        "race": [("sign-up", "sweep"), ("rename", "sweep"), ("delete", "rename")],
        "kill": [("sign-up", "sweep")],
        "pause": [("sign-up", "sweep"), ("rename", "sweep")],
    }
    scenarios = [
        each
        for fault, language in product(pairs, ("python", "javascript"))
        for each in here.scenarios(language, fault, pairs[fault])
    ]
    collection: Any = here.documents.collection
    with collection.watch() as changes:
        here.run(scenarios, outage)
        collection.insert_one({"_id": "end"})
        _check_history(changes)
    collection.delete_one({"_id": "end"})


def _check_history(changes: Iterator[dict[str, Any]]) -> None:
    """Replays MongoDB's own order of all writes. Each moment must have unique names."""
    owners: dict[tuple[str, str], object] = {}
    written = 0
    for change in changes:
        key, update = change["documentKey"]["_id"], change.get("updateDescription")
        if key == "end":
            break
        values = update["updatedFields"] if update else change.get("fullDocument", {})
        gone = {*values, *update["removedFields"]} if update else FIELDS
        owners = {name: own for name, own in owners.items() if own != key or name[0] not in gone}
        for field in FIELDS.keys() & values:
            name = field, values[field]
            assert owners.setdefault(name, key) == key, f"two documents had {name}"
            written += 1
    assert written
