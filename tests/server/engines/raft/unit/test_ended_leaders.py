"""Early elections after the leader's host has refused a connection."""

from typing import Any

import pytest

from namestore.server.engines.raft.messages import RequestVote
from tests.server.engines.raft.cluster import Cluster, led_by_a
from tests.support.messages import decode

# Shorter than the shortest election timeout, whatever is drawn.
SOON_S = 0.2


def _refuse(cluster: Cluster, *nodes: str) -> None:
    """These find that nobody listens where a was."""
    cluster.refused |= {(node, "a") for node in nodes}


def _asked(
    cluster: Cluster, node: str, seconds: float, among: str, other: str = "b"
) -> list[dict[str, Any]]:
    """What a node asks another while time passes in small steps; nobody's timeout ends."""
    asked = []
    end = cluster.now + seconds
    while cluster.now < end:
        cluster.pass_time(0.002)
        asked += [decode(message) for message in cluster.in_flight(node, other)]
        cluster._step(among)
    return [message for message in asked if isinstance(message, RequestVote)]


def _end_a_and_tell_b_first(cluster: Cluster) -> None:
    """b finds out that the leader has ended, and asks c; only then does c find out."""
    cluster.crash("a")
    _refuse(cluster, "b")
    assert [message.pre_vote for message in _asked(cluster, "b", SOON_S, "bc", "c")] == [True]
    _refuse(cluster, "c")
    _asked(cluster, "c", SOON_S, "bc")


def test_a_leader_whose_process_has_ended_is_not_waited_for() -> None:
    """Another one leads long before an election timeout is over; it has asked first (pre-vote)."""
    cluster = led_by_a()
    cluster.crash("a")
    _refuse(cluster, "b", "c")
    asked = _asked(cluster, "c", SOON_S, "bc")
    assert cluster.leads("b") != cluster.leads("c")
    assert [message.pre_vote for message in asked] in ([], [True], [True, False])
    assert cluster.engines["b"].raft.term == 2


def test_a_leader_that_only_falls_silent_is_waited_for() -> None:
    """A cut, a pause, a machine without power: they refuse nothing, and may be over soon."""
    cluster = led_by_a()
    cluster.crash("a")
    assert _asked(cluster, "c", SOON_S, "bc") == []
    assert not cluster.leads("b")


def test_a_node_that_alone_loses_the_leader_asks_once_and_does_not_depose_it() -> None:
    """A firewall can refuse in a host's name: as long as a majority hears the leader it stays, and
    it is not asked again before an election timeout is over."""
    cluster = led_by_a()
    cluster.cut("a", "c")
    _refuse(cluster, "c")
    asked = _asked(cluster, "c", 1.1, "abc")
    assert [message.pre_vote for message in asked] == [True]
    cluster.heal("a", "c")
    cluster.settle()
    assert cluster.leads("a")
    assert cluster.engines["a"].raft.term == 1


def test_early_elections_start_at_different_times() -> None:
    """On no grid: the naps of the Raft thread end when the moment has come."""
    cluster = led_by_a("abcde")
    cluster.crash("a")
    _refuse(cluster, *"bcde")
    moments = set()
    for node in "bcde":
        cluster.turn(node)
        engine = cluster.engines[node]
        moments.add(round(engine.raft.early_election_at, 3))
        assert engine.nap_s() <= max(0.0, engine.raft.early_election_at - cluster.now)
    assert len(moments) == 4
    assert max(moments) < cluster.now + SOON_S


@pytest.mark.parametrize("ahead", ("", "b", "c"))
def test_two_simultaneous_candidates_do_not_block_each_other(ahead: str) -> None:
    """One gives way before either has a new term: else both would vote for themselves, and wait for
    a timeout after all. Who cannot be elected, as its log is behind, keeps nobody waiting."""
    cluster = led_by_a()
    if ahead:
        cluster.write("a", "n:alice", "bob")
        cluster.turn("a")
        cluster.deliver("a", ahead)
    cluster.crash("a")
    _refuse(cluster, "b", "c")
    for node in "bc":
        cluster.turn(node)
        cluster.engines[node].raft.early_election_at = cluster.now
    for node in "bc":
        cluster.turn(node)
    assert [len(cluster.in_flight(*way)) for way in ("bc", "cb")] == [1, 1]
    cluster.flush("bc")
    assert cluster.leads(ahead or "b")


def test_the_only_electable_node_repeats_its_pre_vote() -> None:
    """It had asked before the other one found out that the leader has ended."""
    cluster = led_by_a()
    cluster.write("a", "n:alice", "bob")
    cluster.turn("a")
    cluster.deliver("a", "b")
    cluster.turn("b")
    _end_a_and_tell_b_first(cluster)
    assert cluster.leads("b")
