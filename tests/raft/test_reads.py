"""Linearizable reads never return outdated data."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from namestore.raft.messages import AppendEntries, encode
from tests.raft.cluster import UNJOINED, Cluster, led_by_a


def test_a_leader_that_is_cut_off_answers_no_read() -> None:
    """A read waits for a round of heartbeats that began after it arrived (thesis, 6.4)."""
    cluster = led_by_a("abc", UNJOINED)
    cluster.isolate("a")
    assert cluster.leads("a")
    read = cluster.read("a")
    for _ in range(5):
        cluster.turn("a")
        cluster.pass_time()
    assert read.heard == []
    cluster.elect("b", among="bc")
    cluster.grant("b", "n:alice", "bob", among="bc")
    cluster.rejoin("a")
    cluster.settle()
    assert read.heard == [True]
    assert cluster.owner("a", "n:alice") == "bob"


@pytest.mark.parametrize("reader", ("a", "b"))
def test_a_read_at_any_node_sees_all_acknowledged_writes(reader: str) -> None:
    cluster = led_by_a()
    cluster.cut("a", "b")
    bob = cluster.write("a", "n:alice", "bob")
    cluster.settle("ac", seconds=0.3)
    assert bob.granted
    assert cluster.owner("b", "n:alice") is None
    read = cluster.read(reader)
    cluster.turn(reader)
    cluster.heal("a", "b")
    for _ in range(30):
        cluster.settle(seconds=0.1)
        if read.heard:
            break
    assert read.heard == [True]
    assert cluster.owner(reader, "n:alice") == "bob"


def test_a_late_message_of_a_leaders_earlier_process_confirms_no_read() -> None:
    """Rounds begin anew with each process. What a sent before it was restarted reaches b after
    that; b's answer counted for as many rounds of the new process, without b."""
    cluster = led_by_a()
    for _ in range(5):
        cluster.read("a")
        cluster.flush()
    late = encode(replace(_append(cluster, "a"), read_round=1000))
    cluster.crash("a")
    cluster.restart("a")
    cluster.elect("a")
    cluster.hear("b", "a", late)
    cluster.flush()
    cluster.cut("a", "b", "c")
    cluster.elect("b", among="bc")
    cluster.write("b", "n:alice", "bob")
    cluster.settle("bc")
    answer = cluster.read("a")
    for _ in range(3):
        cluster.turn("a")
    assert answer.heard == []


def _append(cluster: Cluster, leader: str) -> AppendEntries:
    """A heartbeat of that leader, as it stands."""
    log = cluster.disks[leader].log
    return AppendEntries(
        term=log.term,
        prev_index=log.last_index,
        prev_term=log.last_term,
        commit_index=log.last_index,
        read_round=0,
        entries=[],
    )
