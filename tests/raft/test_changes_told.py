"""Whoever follows a replica's state hears of every change, on whichever way it came."""

from __future__ import annotations

from unittest.mock import Mock

from tests.raft.cluster import Cluster, led_by_a


def _told(cluster: Cluster, node: str) -> list[int]:
    """The revisions at which somebody is told, from now on."""
    told: list[int] = []
    state = cluster.disks[node].state
    cluster.engines[node].apply.changed = lambda: told.append(state.meta.revision)
    return told


def test_changes_of_one_turn_are_told_once() -> None:
    """When they are visible; a turn in which nothing changed tells nothing."""
    cluster = led_by_a()
    told = {node: _told(cluster, node) for node in "abc"}
    for number in range(10):
        cluster.write("a", f"n:{number}", "u")
    cluster.settle()
    assert [each[-1] for each in told.values()] == [10, 10, 10]
    for each in told.values():
        assert each == sorted(set(each))
        assert len(each) < 10
    cluster.settle(seconds=5)
    assert [each[-1] for each in told.values()] == [10, 10, 10]


def test_a_listener_that_fails_changes_nothing() -> None:
    """What it does is its own affair: the replica goes on."""
    cluster = led_by_a("a")

    cluster.engines["a"].apply.changed = Mock(
        side_effect=RuntimeError("the listener's loop is closed")
    )
    write = cluster.write("a", "n:alice", "u")
    cluster.settle()
    assert write.heard == [True]
