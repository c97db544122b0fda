"""Followers converge on the log of the leader, whatever happens to the messages."""

from unittest.mock import patch

import pytest

from namestore.server.engines.raft.progress import ReplicationPhase
from namestore.server.engines.raft.raft import KIND_NOTHING
from namestore.server.engines.raft.settings import Bounds
from namestore.server.storage.interfaces import LogEntry
from tests.server.engines.raft.cluster import led_by_a
from tests.support.messages import decode


@pytest.mark.parametrize("message_bytes", (1, 65536))
def test_followers_with_missing_and_extra_entries_converge(message_bytes: int) -> None:
    """The logs are those of figure 7 in the Raft paper, by the terms of their entries."""
    logs = (
        "1114455666",
        "111445566",
        "1114",
        "11144556666",
        "111445566677",
        "1114444",
        "11122233333",
    )
    cluster = led_by_a("abcdefg", Bounds(message_bytes=message_bytes))
    cluster.crash(*cluster.nodes)
    for node, terms in zip(cluster.nodes, logs, strict=True):
        log = cluster.disks[node].log
        log.save_vote(8, None)
        for term in terms:
            log.append([LogEntry(bytes((KIND_NOTHING,)), log.last_index + 1, int(term))])
        log.sync()
    cluster.restart(*cluster.nodes)
    cluster.win("a", "bcf")
    cluster.settle(seconds=3)
    assert len({tuple(disk.log.entries(1, 10**6)) for disk in cluster.disks.values()}) == 1
    assert {cluster.raft(node).commit_index for node in cluster.nodes} == {12}


def test_an_entry_of_an_older_term_on_a_majority_is_not_committed() -> None:
    """Another leader can still replace it (Raft paper, figure 8)."""
    cluster = led_by_a("abcde", Bounds(entry_names=1, message_bytes=1))
    first = cluster.write("a", "n:x", "ann")
    cluster.turn("a")
    cluster.talk("a", "b")
    cluster.crash("a")
    cluster.win("e", "cd")
    cluster.crash("e")
    cluster.restart("a")
    cluster.win("a", "bc")
    cluster.until(lambda: min(cluster.raft("a").progress[p].match for p in "bc") >= 2, "abc")
    assert cluster.raft("a").progress["c"].match == 2
    assert cluster.raft("a").commit_index == 1
    assert not first.granted
    cluster.crash("a")
    cluster.restart("e")
    cluster.win("e", "cd")
    cluster.restart("a")
    assert cluster.grants_names()
    assert cluster.owner("a", "n:x") is None


def test_reordered_and_repeated_appends_do_no_harm() -> None:
    cluster = led_by_a()
    cluster.isolate("c")
    answers = []
    for number in range(4):
        answers.append(cluster.write("a", f"n:{number}", "u"))
        cluster.turn("a")
    sent = cluster.take("a", "b")
    cluster.put("a", "b", sent[::-1] + sent + sent[:1])
    cluster.deliver("a", "b")
    replies = cluster.take("b", "a")
    cluster.raft("a").peer_disconnected("b")
    cluster.put("b", "a", replies[::-1] + replies)
    cluster.settle()
    assert all(a.granted for a in answers)
    assert cluster.raft("b").log.last_index == cluster.raft("a").log.last_index


def test_replication_resumes_after_a_full_window_is_lost() -> None:
    cluster = led_by_a("abc", Bounds(entry_names=1, window_messages=3))
    cluster.fill("a", 6, "ab")
    assert sum(bool(decode(each).entries) for each in cluster.in_flight("a", "c")) == 3
    cluster.take("a", "c")
    cluster.settle(seconds=1)
    assert cluster.owner("c", "n:f5") == "u"


def test_the_answer_to_a_heartbeat_ends_probing() -> None:
    cluster = led_by_a()
    cluster.raft("a").peer_disconnected("b")
    cluster.settle(seconds=0.3)
    assert cluster.raft("a").progress["b"].phase is ReplicationPhase.REPLICATE


def test_an_entry_that_is_replaced_before_its_sync_is_not_granted() -> None:
    """b receives an entry of the old leader and its replacement in the same turn."""
    cluster = led_by_a("abcde")
    lost = cluster.write("a", "n:x", "ann")
    cluster.turn("a")
    old = cluster.take("a", "b")
    cluster.cut("a", *"cde")
    cluster.win("c", "de")
    cluster.take("c", "b")
    cluster.pass_time()
    cluster.turn("c")
    cluster.pass_time()
    cluster.turn("c")
    for source, messages in (("a", old), ("c", cluster.take("c", "b"))):
        for message in messages:
            cluster.wires["b"].hear(source, message)
    cluster.turn("b")
    cluster.deliver("b", "a")
    cluster.grant("c", "n:x", "bob", "bcde")
    cluster.rejoin("a")
    assert cluster.grants_names()
    assert not lost.granted
    assert cluster.owner("a", "n:x") == "bob"


def test_a_single_node_answers_only_after_its_sync() -> None:
    cluster = led_by_a("a")
    answer = cluster.write("a", "n:x", "ann")
    with (
        patch.object(cluster.disks["a"].log, "sync", side_effect=SystemExit),
        pytest.raises(SystemExit),
    ):
        cluster.turn("a")
    assert not answer.heard
