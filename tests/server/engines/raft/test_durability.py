"""The log, the vote and snapshots survive crashes."""

import zlib

import pytest
from msgspec.structs import replace

from namestore.server.engines.raft.messages import (
    RequestVote,
    SnapshotChunk,
    SnapshotFetch,
    SnapshotOffer,
    encode,
)
from namestore.server.engines.raft.settings import Bounds
from namestore.server.storage.interfaces import Checkpoint
from tests.server.engines.raft.cluster import Cluster, led_by_a
from tests.support.messages import decode


@pytest.mark.parametrize("turns", range(6))
def test_a_kill_around_a_compaction_loses_nothing(turns: int) -> None:
    """Entries are dropped only once the state holds them durably, in the same atomic sync as
    everything else: whenever the power fails, what was acknowledged is there (paper, section 7)."""
    cluster = led_by_a("a", Bounds(log_entries=5, entry_names=1))
    answers = {}
    for number in range(20):
        answers[f"n:{number}"] = cluster.write("a", f"n:{number}", "u")
        cluster.turn("a")
    cluster.hanging = set(cluster.nodes)  # the flush is under way for that many turns
    for _ in range(turns):
        cluster.hanging = set() if turns % 2 else set(cluster.nodes)
        cluster.turn("a")
    log = cluster.disks["a"].log
    assert log.first_index > 1
    granted = [name for name, answer in answers.items() if answer.granted]
    cluster.crash("a")
    cluster.restart("a")
    cluster.elect("a")
    assert granted
    assert [name for name in granted if cluster.owner("a", name) is None] == []


def test_entries_after_a_snapshot_are_kept() -> None:
    """A log that contains a snapshot's last entry keeps what follows it (paper, figure 13, 6)."""
    cluster = led_by_a("abc", Bounds(entry_names=1))
    cluster.isolate("c")
    for number in range(8):
        if number == 4:
            checkpoint = cluster.disks["a"].state.checkpoint()
        cluster.write("a", f"n:{number}", "u")
        cluster.settle("ab", seconds=0.3)
    engine, log = cluster.engines["c"], cluster.disks["c"].log
    # c holds everything, and does not know yet that any of it is committed.
    log.append(cluster.disks["a"].log.entries(log.last_index + 1, 10**6))
    log.sync()
    covered, last = checkpoint.meta.applied_index, log.last_index
    assert engine.raft.commit_index < covered < last
    cluster.heal("a", "c")
    cluster.hear("c", "a", encode(_offer(checkpoint, cluster.engines["a"].raft.term)))
    for message in map(decode, cluster.take("c", "a")):
        if isinstance(message, SnapshotFetch):
            cluster.hear("c", "a", encode(_chunk(checkpoint, message)))
    cluster.turn("c")
    assert engine.apply.applied_index == covered
    assert log.last_index == last
    assert log.entries(covered + 1, 1) == cluster.disks["a"].log.entries(covered + 1, 1)


def _offer(checkpoint: Checkpoint, term: int) -> SnapshotOffer:
    return SnapshotOffer(
        term=term,
        snapshot_id=b"by hand",
        last_index=checkpoint.meta.applied_index,
        last_term=checkpoint.meta.applied_term,
        files=checkpoint.files(),
    )


def _chunk(checkpoint: Checkpoint, fetch: SnapshotFetch) -> SnapshotChunk:
    data = checkpoint.read(fetch.file, fetch.offset, fetch.length)
    return SnapshotChunk(
        fetch.term, fetch.snapshot_id, fetch.file, fetch.offset, data, zlib.crc32(data)
    )


def test_a_node_that_lost_its_disk_does_not_vote() -> None:
    """It may have voted before. Every member refuses it, so it forms no majority with a lagging
    node."""
    cluster = led_by_a()
    cluster.isolate("c")
    cluster.grant("a", "n:alice", "bob", among="ab")
    cluster.crash("a", "b")
    cluster.wipe("b")
    cluster.restart("b")
    cluster.heal("b", "c")
    assert not cluster.connected("b", "c")
    for node in "cb" * 3:
        with pytest.raises(AssertionError, match="was not elected"):
            cluster.elect(node, among="bc")


def test_a_vote_survives_a_crash() -> None:
    """A node votes once per term (paper, 5.2), so it sends its vote only after the sync."""
    cluster = Cluster("abc")
    cluster.turn("a", campaign=True)
    cluster.deliver("a", "b")  # pre-vote
    cluster.deliver("b", "a")
    cluster.deliver("a", "b")  # vote
    assert cluster.disks["b"].log.durable_vote == (1, "a")
    cluster.crash("b")
    cluster.restart("b")
    assert (cluster.engines["b"].raft.term, cluster.engines["b"].raft.voted_for) == (1, "a")
    assert cluster.take("b", "c") == []
    cluster.hear("b", "c", encode(RequestVote(1, 9, 1, pre_vote=False, transfer=True)))
    (answer,) = cluster.take("b", "c")
    assert decode(answer).granted is False


def _lagging(divergent: bool) -> Cluster:
    """c lags behind a snapshot of a, and may have a long tail of its own."""
    cluster = led_by_a("abc", Bounds(chunk_bytes=200, entry_names=1))
    cluster.write_many("a", 5)
    cluster.settle()
    cluster.compact("c")
    if divergent:
        cluster.elect("c")
        cluster.settle()
        cluster.isolate("c")
        cluster.write_many("c", 200, "n:ghost")
        cluster.turn("c")
        cluster.elect("a", among="ab")
    else:
        cluster.isolate("c")
    cluster.write_many("a", 30, "n:more")
    cluster.settle("ab")
    cluster.compact("a")
    cluster.heal("a", "c")
    return cluster


@pytest.mark.parametrize("divergent", (False, True))
@pytest.mark.parametrize("harm", ("lost", "damaged", "restarted"))
def test_a_snapshot_arrives_whole_or_not_at_all(harm: str, divergent: bool) -> None:
    """Every piece and every file has a checksum, the follower asks for what it lacks, and success
    names exactly what the snapshot covers (paper, figure 13)."""
    cluster = _lagging(divergent)
    for _ in range(40):
        cluster.settle("ac", seconds=0.05)
        cluster.pass_time(0.7)
        cluster.turn("a")
        if _is_chunk(cluster.in_flight("a", "c")):
            break
        cluster.talk("a", "c")
        if _is_chunk(cluster.in_flight("a", "c")):
            break
    chunks = [m for m in cluster.take("a", "c") if isinstance(decode(m), SnapshotChunk)]
    assert chunks
    if harm == "lost":
        cluster.cut("a", "c")
        cluster.heal("a", "c")
    elif harm == "damaged":
        cluster.put("a", "c", [encode(replace(decode(chunks[0]), data=b"?" * 200))])
    else:
        cluster.crash("c")
        cluster.restart("c")
    alone = cluster.write("a", "n:alone", "u")
    cluster.cut("a", "b")
    cluster.turn("a")
    assert not alone.granted
    cluster.heal("a", "b")
    cluster.settle(seconds=12)
    assert [cluster.owner("c", f"n:more{n}") for n in range(30)] == ["u"] * 30
    assert cluster.owner("c", "n:ghost7") == cluster.owner("a", "n:ghost7")
    assert cluster.engines["c"].apply.applied_index == cluster.engines["a"].apply.applied_index


def _is_chunk(messages: list[bytes]) -> bool:
    return any(isinstance(decode(message), SnapshotChunk) for message in messages)
