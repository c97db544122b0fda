"""After an erasure, every node drops its log and purges its state, also if nothing else happens."""

from namestore.server.core.commands import Erase, encode_command
from namestore.server.engines.raft.settings import Timing
from tests.server.engines.raft.cluster import Cluster, led_by_a


def erase(cluster: Cluster, request_id: bytes, *, purge: bool = False) -> None:
    cluster.propose("a", [encode_command(Erase((), request_id, "ann", purge=purge))])
    cluster.settle(seconds=3)


def purged(cluster: Cluster) -> str:
    """The nodes that have neither the last erasure in their log, nor older data in their state."""
    index = cluster.disks["a"].state.meta.erased_index
    assert index
    disks = cluster.disks.items()
    return "".join(
        n for n, disk in disks if disk.state.purged_index >= index and disk.log.first_index > index
    )


def test_a_purge_follows_after_its_pause_or_on_request() -> None:
    cluster = led_by_a("abc")
    erase(cluster, b"1")
    assert purged(cluster) == "abc"
    erase(cluster, b"2")
    assert purged(cluster) == ""
    assert Timing().purge <= 12 * 3600
    cluster.now += Timing().purge
    for node in "abc" * 5:
        cluster.now += 1
        cluster.turn(node)
    assert purged(cluster) == "abc"


def test_a_node_that_was_down_purges_when_it_is_back() -> None:
    """It has the owner's data in its old log, and gets a snapshot."""
    cluster = led_by_a("abc")
    erase(cluster, b"1")
    cluster.crash("c")
    erase(cluster, b"2", purge=True)
    assert purged(cluster) == "ab"
    cluster.restart("c")
    cluster.settle(seconds=6)
    assert purged(cluster) == "abc"
