"""Nodes notice that their states differ, and the one that differs from the majority stops."""

from copy import deepcopy
from typing import Any
from unittest.mock import patch

import pytest

from namestore.server.core.errors import StateDiverged
from namestore.server.core.keys import name_key
from namestore.server.engines.raft.checksums import checksum_after
from namestore.server.engines.raft.settings import Timing
from tests.server.engines.raft.cluster import Cluster, Disk, led_by_a


@pytest.fixture(autouse=True)
def comparing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Cluster, "timing", Timing())


def _lose_a_name(cluster: Cluster, nodes: str) -> None:
    """Each of these nodes misapplies one entry, in its own way, as faulty memory would."""
    for node in nodes:
        checksums = cluster.engines[node].checksums

        def extend(changes: Any, node: str = node, real: Any = checksums.extend) -> None:
            if changes.pop(name_key("n:alice"), None):
                changes[name_key(f"n:{node}")] = None
            real(changes)

        checksums.extend = extend
    cluster.write("a", "n:alice", "ann")


def _stopped(cluster: Cluster, seconds: float = 2.5) -> list[str]:
    """Lets time pass, and returns the nodes that stop because they differ."""
    stopped, turn = [], cluster.turn

    def guarded(node: str, campaign: bool = False) -> None:
        try:
            if node in cluster.running:
                turn(node, campaign)
        except StateDiverged:
            stopped.append(node)
            cluster.crash(node)

    with patch.object(cluster, "turn", guarded):
        cluster.settle(seconds=seconds)
    return stopped


def _warnings(cluster: Cluster, node: str) -> str:
    return " ".join(cluster.engines[node].status().warnings)


def _copy_of(disk: Disk) -> Disk:
    """Copies the directory of a stopped node whose state was never flushed."""
    return Disk(disk.incarnation, deepcopy(disk.log))


def test_the_checksum_depends_on_every_change_but_not_on_their_order() -> None:
    changes = {b"a": b"1", b"b": b"2", b"c": None}
    others = (
        {**changes, b"a": b"2", b"b": b"1"},
        {**changes, b"c": b""},
        {**changes, b"d": None},
        {b"a": b"1", b"b": b"2", b"d": None},
    )
    own = checksum_after(b"before", changes)
    assert own == checksum_after(b"before", dict(reversed(changes.items())))
    assert own != checksum_after(b"another", changes)
    assert own not in [checksum_after(b"before", other) for other in others]


@pytest.mark.parametrize("faulty", ("a", "c"))
def test_a_node_that_differs_from_the_majority_stops(faulty: str) -> None:
    cluster = led_by_a()
    _lose_a_name(cluster, faulty)
    assert _stopped(cluster) == [faulty]
    assert f"the states of b and {faulty} differ" in _warnings(cluster, "b")
    assert cluster.grants_names()


def test_a_difference_is_found_after_later_entries_and_a_restart() -> None:
    cluster = led_by_a()
    cluster.cut("b", "c")
    _lose_a_name(cluster, "c")
    cluster.fill("a", 5)
    cluster.disks["c"].state.flush()
    cluster.crash("c")
    cluster.restart("c")
    cluster.heal("b", "c")
    assert _stopped(cluster) == ["c"]


def test_no_node_stops_without_a_majority_that_agrees() -> None:
    cluster = led_by_a()
    _lose_a_name(cluster, "bc")
    assert _stopped(cluster, seconds=10) == []
    assert "the states of a and b differ" in _warnings(cluster, "a")


def test_nodes_agree_after_restarts_and_snapshots() -> None:
    cluster = led_by_a()
    cluster.isolate("c")
    cluster.fill("a", 5, "ab")
    cluster.compact("a")
    cluster.crash("b")
    cluster.restart("b")
    cluster.rejoin("c")
    cluster.fill("a", 30, prefix="n:g")
    assert cluster.disks["c"].state.installed_index
    assert _stopped(cluster) == []
    assert [_warnings(cluster, node) for node in "abc"] == ["", "", ""]


@pytest.mark.parametrize("same_term", (True, False))
def test_a_name_that_an_old_copy_of_a_directory_lost_stops_the_node_that_has_it(
    same_term: bool,
) -> None:
    """b forgets the entry, and grants the name again with c.

    If b also forgets its vote, both entries have the same term, and only the checksums differ.
    """
    cluster = led_by_a()
    cluster.crash("a", "b", "c")
    old = _copy_of(cluster.disks["b"])
    cluster.restart("a", "b")
    cluster.elect("a", "ab")
    cluster.grant("a", "n:alice", "ann", "ab")
    cluster.disks["a"].state.flush()
    cluster.crash("a", "b")
    cluster.stop_checking()
    cluster.disks["b"] = old
    if not same_term:
        old.log.save_vote(5, None)
        old.log.sync()
    cluster.restart("b", "c")
    cluster.elect("b", "bc")
    cluster.grant("b", "n:alice", "bob", "bc")
    cluster.restart("a")
    assert _stopped(cluster) == ["a"]


def test_the_leader_warns_of_a_voter_that_has_lost_acknowledged_entries() -> None:
    cluster = led_by_a()
    cluster.crash("b")
    old = _copy_of(cluster.disks["b"])
    cluster.restart("b")
    cluster.fill("a", 3)
    assert _warnings(cluster, "a") == ""
    cluster.crash("b")
    cluster.disks["b"] = old
    cluster.restart("b")
    cluster.settle()
    assert "b has lost log entries" in _warnings(cluster, "a")
