"""Stale reads with bounds, and the replication delay."""

import asyncio
from datetime import timedelta
from typing import Any

import pytest

from namestore import errors
from namestore.server.engines.interface import BarrierDone
from namestore.server.service.node import Node
from namestore.v1 import cluster_pb2, session_pb2
from namestore.v1 import registry_pb2 as pb
from tests.server.conftest import Clock, node_with
from tests.support.eventually import turns, until
from tests.support.fake_engine import FakeEngine

WAIT = 30.0
TWO_SECONDS = timedelta(seconds=2)
READS = {
    "lookup": (pb.LookupRequest, {"name": "user:a"}),
    "lookup_many": (pb.LookupManyRequest, {"names": ["user:a"]}),
    "check": (pb.CheckRequest, {"names": ["user:a"]}),
    "list": (pb.ListRequest, {}),
    "history": (pb.HistoryRequest, {"name": "user:a"}),
    "lookup_columns": (session_pb2.SessionRequest.Lookups, {"ids": [1], "names": ["user:a"]}),
}


@pytest.fixture
def node(fake: FakeEngine, clock: Clock) -> Node:
    return node_with(fake, clock)


async def read(node: Node, call: str = "lookup", **bounds: Any) -> Any:
    kind, fields = READS[call]
    request = kind(**{"consistency": pb.STALE, **fields, **bounds})
    names = [["user:a"]] if call == "lookup_columns" else []
    return await getattr(node, call)(request, *names, WAIT)


async def status(node: Node) -> cluster_pb2.StatusResponse:
    return await node.status(cluster_pb2.StatusRequest(), WAIT)


@pytest.mark.parametrize("call", READS)
async def test_a_node_that_is_cut_off_answers_only_within_max_staleness(
    node: Node, fake: FakeEngine, clock: Clock, call: str
) -> None:
    """A node that has just started does not know its age, and asks."""
    await read(node, call, max_staleness=TWO_SECONDS)
    assert fake.calls.barriers == 1
    fake.switches.quorum = False
    clock.now += 1.9
    await read(node, call, max_staleness=TWO_SECONDS)
    clock.now += 0.2
    for _ in range(2):  # a barrier that fails makes nothing fresh
        with pytest.raises(errors.Unavailable):
            await read(node, call, max_staleness=TWO_SECONDS)
    await read(node, call)


async def test_staleness_counts_from_the_issue_of_a_barrier(
    node: Node, fake: FakeEngine, clock: Clock
) -> None:
    """Writes may have completed while its answer was on its way."""
    fake.switches.hold = True
    slow = asyncio.ensure_future(node.catch_up(WAIT))
    await turns()
    clock.now += 3
    fake.let_go()
    await slow
    await read(node, max_staleness=TWO_SECONDS)
    assert fake.calls.barriers == 2


async def test_a_read_waits_for_its_revision_without_asking_the_leader(
    node: Node, fake: FakeEngine
) -> None:
    waiting = asyncio.ensure_future(read(node, min_revision=1))
    await turns()
    assert not waiting.done()
    await node.register(pb.RegisterRequest(name="user:a"), WAIT)
    assert (await waiting).found
    assert fake.calls.barriers == 0


@pytest.mark.parametrize("call", READS)
async def test_a_missing_revision_is_an_error(fake: FakeEngine, call: str) -> None:
    """Only the leader can tell whether the revision exists."""
    node = node_with(fake, asyncio.get_running_loop().time)  # type: ignore[arg-type]
    with pytest.raises(errors.InvalidRequest, match="newest revision of this cluster is 0"):
        await read(node, call, min_revision=1)
    fake.switches.quorum = False
    with pytest.raises(errors.NoQuorum):
        await read(node, call, min_revision=1)


@pytest.mark.parametrize(
    ("bounds", "field"),
    (
        ({"max_staleness": timedelta(seconds=-1)}, "max_staleness"),
        ({"max_staleness": TWO_SECONDS, "consistency": pb.LINEARIZABLE}, "max_staleness"),
        ({"min_revision": 1, "consistency": pb.LINEARIZABLE}, "min_revision"),
    ),
)
async def test_invalid_bounds_are_refused(node: Node, bounds: dict[str, Any], field: str) -> None:
    with pytest.raises(errors.InvalidRequest) as caught:
        await read(node, **bounds)
    assert caught.value.metadata["field"] == field


async def test_the_delay_grows_until_a_barrier_passes(
    node: Node, fake: FakeEngine, clock: Clock
) -> None:
    """The node issues barriers without any caller, and warns above 2 s."""
    await node.register(pb.RegisterRequest(name="user:a"), WAIT)
    issued: list[BarrierDone] = []
    fake.read_barrier = lambda timeout, done: issued.append(done)  # type: ignore[method-assign]
    measuring = asyncio.ensure_future(node.reads.barriers.measure())

    async def answer(number: int, after_s: float, error: errors.NoLeader | None = None) -> float:
        await until(lambda: len(issued) == number)
        clock.now += after_s
        issued[-1](error)
        await turns()
        return (await status(node)).replication_delay_ms

    try:
        assert await answer(1, 0.75) == 750
        assert await answer(2, 1.0, errors.NoLeader("")) == 1000
        assert not (await status(node)).warnings
        assert await answer(3, 1.5, errors.NoLeader("")) == 2500
        assert "replication delay of dev is above 2 s" in (await status(node)).warnings[0]
        assert await answer(4, 0.25) == 250
        assert not (await status(node)).warnings
    finally:
        measuring.cancel()
