"""Nodes find damage in their files while they run, and repair their logs."""

from unittest.mock import Mock

from namestore.server.storage.wal_format import MARK
from tests.server.engines.raft.cluster import Cluster, led_by_a


def _damage_log(cluster: Cluster, node: str, name: bytes) -> None:
    """Flips a bit in the entry that registers a name."""
    for content in cluster.disks[node].log.disk.contents.values():
        if name in content:
            content[content.index(name)] ^= 1
            return
    raise AssertionError("the log does not contain the name")


def test_all_nodes_repair_their_logs_and_survive_a_restart() -> None:
    """The damaged entries are applied, but no state has been flushed yet."""
    cluster = led_by_a()
    cluster.fill("a", 3)
    for number, node in enumerate("abc"):
        _damage_log(cluster, node, b"n:f%d" % number)
    cluster.settle(seconds=12)
    cluster.crash(*"abc")
    cluster.restart(*"abc")
    assert cluster.grants_names()
    assert {cluster.owner(node, f"n:f{number}") for node in "abc" for number in range(3)} == {"u"}


def test_a_repaired_log_keeps_its_vote_and_its_uncommitted_entries() -> None:
    cluster = led_by_a()
    answer = cluster.write("a", "n:alice", "ann")
    cluster.turn("a")
    cluster.talk("a", "b")
    assert answer.granted
    cluster.crash("a", "c")
    _damage_log(cluster, "b", b"n:alice")
    cluster.settle(seconds=12)
    cluster.crash("b")
    assert cluster.disks["b"].log.durable_vote == (1, "a")
    cluster.restart("b", "c")
    assert cluster.grants_names()
    assert cluster.owner("c", "n:alice") == "ann"


def test_all_nodes_create_a_lost_high_water_mark_again() -> None:
    cluster = led_by_a()
    cluster.fill("a", 3)
    for node in "abc":
        cluster.disks[node].log.disk.lose(MARK)
    cluster.settle(seconds=12)
    cluster.crash(*"abc")
    cluster.restart(*"abc")
    assert cluster.grants_names()


def test_a_node_reports_a_damaged_state_and_keeps_helping_the_majority() -> None:
    cluster = led_by_a()
    cluster.fill("a", 20)
    state = cluster.disks["b"].state
    state.flush()
    state.damage(Mock(randrange=Mock(side_effect=(sorted(state.peek()).index(b"nn:f7"), 1))))
    cluster.crash("c")
    cluster.settle(seconds=12)
    assert "damaged" in state.known_damage
    cluster.grant("a", "n:alice", "ann")
