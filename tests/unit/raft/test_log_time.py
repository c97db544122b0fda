"""The cluster time that a leader reports for its housekeeping."""

from __future__ import annotations

import pytest

from tests.raft.cluster import Cluster

NOON = 1_800_000_000.0
HOUR_MS = 3_600_000


@pytest.fixture
def cluster() -> Cluster:
    made = Cluster("abc")
    made.now = NOON
    made.skew_ms["a"] = -HOUR_MS
    return made


def test_a_leader_with_a_slow_clock_uses_the_time_of_the_majority(
    cluster: Cluster,
) -> None:
    """What most clocks have passed is over, whatever the clock of the leader of then shows; also
    when they were set while nobody wrote anything."""
    cluster.first_leader("a")
    cluster.settle()
    told = cluster.engines["a"].status().log_time_ms
    assert told == pytest.approx(cluster.now * 1000, abs=500)
    cluster.skew_ms |= {"b": HOUR_MS, "c": HOUR_MS}
    cluster.settle()
    told = cluster.engines["a"].status().log_time_ms
    assert told == pytest.approx(cluster.now * 1000 + HOUR_MS, abs=500)


def test_log_time_continues_from_the_log_after_all_nodes_restart(cluster: Cluster) -> None:
    """Most clocks were ahead, and are set back while no node runs. The next leader has the newest
    time in its log, but not yet in its state."""
    cluster.skew_ms |= {"b": HOUR_MS, "c": HOUR_MS}
    cluster.first_leader("a")
    cluster.settle()
    cluster.write("a", "n:1", "u")
    cluster.settle()
    late_ms = cluster.disks["b"].state.meta.time_ms
    assert late_ms > NOON * 1000 + HOUR_MS
    cluster.crash(*"abc")
    assert cluster.disks["b"].state.meta.time_ms < late_ms
    cluster.skew_ms.clear()
    cluster.restart(*"abc")
    cluster.elect("b")
    cluster.settle()
    told = cluster.engines["b"].status().log_time_ms
    assert told is not None
    assert told > late_ms
    cluster.grant("b", "n:2", "u")
    assert cluster.disks["b"].state.meta.time_ms > late_ms
