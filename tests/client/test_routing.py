"""Which node a call goes to, by scripted nodes on simulated time. The leader is n1."""

import asyncio
from collections import Counter
from contextlib import nullcontext
from itertools import groupby
from typing import Any

import pytest

from namestore import errors
from namestore.admin import Weights
from namestore.aio import NameStore
from tests.support.scripted_nodes import Scene, simulated

pytestmark = pytest.mark.full

ALL = ["a:1", "b:1", "c:1"]


@pytest.fixture
def scene() -> Scene:
    """The client is next to n3, and far from the others."""
    scene = Scene()
    for node, seconds in zip(scene.nodes.values(), (0.22, 0.075, 0.001), strict=True):
        node.connect_s = node.delay_s = seconds
        node.status.cluster_id = "c1"
        for endpoint, member in scene.nodes.items():
            node.status.raft.members.add(node_id=member.node_id, grpc_address=endpoint)
    return scene


async def read_for(scene: Scene, seconds: float, names: NameStore | None = None) -> list[str]:
    """Makes ten stale reads a second. Returns the nodes that it used, one after the other."""
    scene.seen.clear()
    end = scene.passed + seconds
    while scene.passed < end:
        await (names or scene.names).lookup("user:a", stale=True)
        await asyncio.sleep(0.1)
    return [node for node, _ in groupby(seen[0] for seen in scene.seen)]


@simulated
async def test_reads_go_to_the_nearest_node_and_writes_to_the_leader(scene: Scene) -> None:
    """A new client does not wait for the distant nodes."""
    scene.nodes["c:1"].status.response_time_ms_mean = 300  # its writes wait for the leader
    await scene.names.lookup("user:a")
    assert scene.passed < 0.01
    assert await read_for(scene, 100) == ["n3"]
    await scene.names.register("user:a")
    assert scene.seen[-1][0] == "n1"


@pytest.mark.parametrize(
    ("field", "bad", "term"),
    (("replication_delay_ms", 3000, "delay"), ("error_rate", 0.2, "errors")),
)
@simulated
async def test_reads_leave_a_node_that_reports_trouble_and_return(
    scene: Scene, field: str, bad: float, term: str
) -> None:
    """Unless the weight of that term is 0."""
    await read_for(scene, 2)
    setattr(scene.nodes["c:1"].status, field, bad)
    assert await read_for(scene, 11) == ["n3", "n2"]
    assert await read_for(scene, 11, scene.client(ALL, weights=Weights(**{term: 0}))) == ["n3"]
    setattr(scene.nodes["c:1"].status, field, 0)
    assert (await read_for(scene, 11))[-1] == "n3"


@simulated
async def test_reads_leave_a_node_that_has_become_slow_and_return(scene: Scene) -> None:
    await read_for(scene, 2)
    scene.nodes["c:1"].delay_s = 0.5
    assert await read_for(scene, 6) == ["n3", "n2"]
    scene.nodes["c:1"].delay_s = 0.001
    assert await read_for(scene, 30) == ["n2", "n3"]


@simulated
async def test_a_node_that_fails_quickly_does_not_attract_reads(scene: Scene) -> None:
    await read_for(scene, 2)
    scene.nodes["c:1"].always = errors.NoQuorum("no")
    await read_for(scene, 60)
    asked = Counter(seen[0] for seen in scene.seen)
    assert asked["n3"] < asked["n2"] / 10


@simulated
async def test_a_node_that_does_not_serve_comes_last(scene: Scene) -> None:
    scene.nodes["c:1"].status.not_serving = True
    assert await read_for(scene, 12) == ["n2"]
    scene.nodes["a:1"].status.not_serving = scene.nodes["b:1"].status.not_serving = True
    assert (await read_for(scene, 12))[-1] == "n3"


def test_clients_spread_over_equal_nodes_and_stay_for_a_while() -> None:
    scene = Scene()
    scene.nodes["c:1"].delay_s = 0.002  # a small difference does not count

    async def last_used(seed: int) -> str:
        names = scene.client(ALL, seed)
        used = await read_for(scene, 0.3, names)
        await names.close()
        return used[-1]

    used = Counter(scene.run(last_used(seed)) for seed in range(300))
    assert all(75 <= used[node] <= 126 for node in ("n1", "n2", "n3")), used
    assert 2 <= len(scene.run(read_for(scene, 300, scene.client(ALL)))) <= 12


@simulated
async def test_a_client_that_reaches_only_a_follower_loses_one_timeout(scene: Scene) -> None:
    """It reaches n2, although n3 has the better score."""
    await read_for(scene, 2)
    scene.nodes["a:1"].is_silent = scene.nodes["c:1"].is_silent = True
    began = scene.passed
    assert await scene.names.register("user:a")
    assert await scene.names.register("user:b")
    assert scene.passed - began < 1.3


@simulated
async def test_stale_reads_do_not_move_to_a_leader_that_has_fallen_silent(scene: Scene) -> None:
    """The other nodes do not serve until they have elected a new one."""
    await read_for(scene, 9)
    scene.nodes["a:1"].is_silent = True
    scene.nodes["b:1"].status.not_serving = scene.nodes["c:1"].status.not_serving = True
    assert await read_for(scene, 15) == ["n3"]
    assert len(scene.seen) > 140


@simulated
async def test_calls_do_not_wait_for_earlier_ones_on_a_long_link(scene: Scene) -> None:
    await read_for(scene, 2)
    await scene.names.register("user:a")

    async def register(after: float) -> float:
        await asyncio.sleep(after)
        began = scene.passed
        await scene.names.register("user:a")
        return scene.passed - began

    assert max(await asyncio.gather(*(register(n / 300) for n in range(100)))) < 0.235


@simulated
async def test_scores_show_each_term(scene: Scene) -> None:
    scene.nodes["b:1"].reachable = False
    status = scene.nodes["c:1"].status
    status.replication_delay_ms, status.error_rate = 200, 0.004
    far, near = await scene.names.cluster.scores()
    assert (far.node_id, far.reads, far.writes) == ("n1", False, True)
    assert (near.node_id, near.reads, near.writes) == ("n3", True, False)
    terms = near.delay, near.response, near.distance, near.errors, near.total, near.value
    assert terms == pytest.approx((10, 0, 1, 4, 15, 1 / 15), abs=0.01)


@simulated
async def test_a_slow_first_probe_does_not_count_against_a_node(scene: Scene) -> None:
    """Behind a proxy, it includes the time to connect."""
    scene.nodes["c:1"].delay_s = 0.5
    await scene.names.cluster.status()
    scene.nodes["c:1"].delay_s = 0.001
    assert (await scene.names.cluster.scores())[2].total == pytest.approx(1, abs=0.01)


@pytest.mark.parametrize("weight", (-1, float("nan"), float("inf"), "1"))
def test_an_invalid_weight_is_refused(weight: Any) -> None:
    with pytest.raises(errors.ConfigError, match="the weight delay"):
        Weights(delay=weight)


# -- discovery ------------------------------------------------------------------------------------


@simulated
async def test_members_are_discovered_only_on_request(scene: Scene) -> None:
    assert await read_for(scene, 3, scene.client(["a:1"])) == ["n1"]
    assert not scene.nodes["c:1"].connections
    assert await read_for(scene, 3, scene.client(["a:1"], discover=True)) == ["n1", "n3"]


@pytest.mark.parametrize("field", ("cluster_id", "node_id"))
@simulated
async def test_another_node_at_a_members_address_gets_no_call(scene: Scene, field: str) -> None:
    """The address may lead elsewhere from here, from the start or after a new connection."""
    names, stranger = scene.client(["a:1"], discover=True), scene.nodes["c:1"]
    expected = getattr(stranger.status, field)
    setattr(stranger.status, field, "other")
    assert await read_for(scene, 5, names) == ["n1", "n2"]
    setattr(stranger.status, field, expected)
    assert (await read_for(scene, 90, names))[-1] == "n3"
    setattr(stranger.status, field, "other")
    stranger.connections[-1].close()
    assert await read_for(scene, 5, names) == ["n2"]


@simulated
async def test_a_former_member_is_dropped_unless_its_endpoint_was_given(scene: Scene) -> None:
    discovering, given = (scene.client(each, discover=True) for each in (["a:1"], ["a:1", "c:1"]))
    await read_for(scene, 3, discovering)
    for node in scene.nodes.values():
        del node.status.raft.members[2]
    assert await read_for(scene, 12, discovering) == ["n3", "n2"]
    assert scene.nodes["c:1"].connections[0].is_closed
    assert await read_for(scene, 12, given) == ["n3"]


# -- two clusters ---------------------------------------------------------------------------------


def connect_members(scene: Scene, *node_ids: str) -> None:
    for node in scene.nodes.values():
        for peer in node_ids:
            node.status.raft.peers.add(node_id=peer, connected=node.node_id in node_ids)


def recover_n2_alone(scene: Scene) -> None:
    status = scene.nodes["b:1"].status
    status.cluster_id, status.leader_id = "c2", "n2"
    status.predecessor_ids.append("c1")
    connect_members(scene, "n1", "n3")


@pytest.mark.parametrize("is_new", (True, False), ids=("new client", "after an outage"))
@simulated
async def test_a_write_waits_for_a_slower_endpoint_of_another_cluster(
    scene: Scene, is_new: bool
) -> None:
    if not is_new:
        scene.nodes["a:1"].connect_s = scene.nodes["a:1"].delay_s = 0.001
        await scene.names.register("user:a")
        await asyncio.sleep(60)
        scene.seen.clear()
        for node in scene.nodes.values():
            node.connections[-1].close()
    recover_n2_alone(scene)
    with pytest.raises(errors.ConfigError, match="grant the same name twice"):
        await scene.names.register("user:b")
    assert not scene.seen


@pytest.mark.parametrize(("reachable", "most"), ((True, 0.01), (False, 0.1), (None, 0.52)))
@simulated
async def test_only_the_first_write_waits_and_only_for_a_silent_endpoint(
    scene: Scene, reachable: bool | None, most: float
) -> None:
    scene.nodes["b:1"].reachable = reachable
    connect_members(scene, "n1", "n3", *(["n2"] if reachable else []))
    assert await scene.names.register("user:a")
    assert scene.passed < most
    await read_for(scene, 30)
    began = scene.passed
    assert await scene.names.register("user:b")
    assert scene.passed - began < 0.23  # the distance to the leader


@pytest.mark.parametrize("is_open", (True, False))
@simulated
async def test_a_client_does_not_return_to_a_cluster_whose_successor_was_open(
    scene: Scene, is_open: bool
) -> None:
    recover_n2_alone(scene)
    old, new = scene.nodes["c:1"], scene.nodes["b:1"]
    if not is_open:
        new.status.closure.SetInParent()
    scene.nodes["a:1"].reachable = old.reachable = False
    await scene.names.lookup("user:a")
    new.reachable, old.reachable = False, True
    new.connections[-1].close()
    with pytest.raises(errors.ConfigError, match="has replaced") if is_open else nullcontext():
        await scene.names.register("user:a")
