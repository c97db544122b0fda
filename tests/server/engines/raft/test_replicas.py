"""Read replicas, and the conditions under which the leader removes or promotes a member."""

from typing import Any

from namestore.errors import InvalidRequest
from namestore.server.engines.interface import Role
from namestore.server.engines.raft import admin
from namestore.server.engines.raft.admin import AddReplica, AdminRequest, Promote, Remove, Roles
from namestore.server.engines.raft.membership import Member, Membership
from namestore.server.engines.raft.messages import RequestVote, SnapshotOffer
from namestore.server.engines.raft.proposals import why_unavailable
from namestore.server.engines.raft.settings import Bounds
from tests.server.engines.raft.cluster import Cluster, add, led_by_a
from tests.support.messages import decode


def replica(node: str) -> AddReplica:
    return AddReplica(node, f"{node}:1", f"{node}:2")


def answer_to(cluster: Cluster, request: AdminRequest) -> Any:
    heard = cluster.order("a", request, timeout=2.0)
    cluster.settle()
    (answer,) = heard
    return answer


def with_replicas(replicas: str = "r", bounds: Bounds | None = None) -> Cluster:
    cluster = led_by_a(f"abc{replicas}", bounds, members="abc")
    for node in replicas:
        assert answer_to(cluster, replica(node)).get(node).is_replica
    return cluster


def roles(cluster: Cluster) -> Roles:
    return tuple((m.node_id, m.voter, m.is_replica) for m in cluster.raft("a").membership.members)


def test_a_replica_serves_reads_and_writes_while_it_reaches_only_the_leader() -> None:
    cluster = with_replicas()
    cluster.cut("r", "b", "c")
    cluster.grant("r", "n:x", "u")
    read = cluster.read("r")
    cluster.settle()
    assert read.granted
    assert cluster.owner("r", "n:x") == "u"
    status = cluster.engines["r"].status()
    assert (status.role, status.serving, status.has_quorum) == (Role.REPLICA, True, True)


def test_a_replica_gets_an_entry_only_after_its_commit_and_then_at_once() -> None:
    cluster = with_replicas()
    cluster.write("a", "n:x", "u")
    cluster.flush("ar")
    assert cluster.raft("r").log.last_index < cluster.raft("a").log.last_index
    cluster.flush()  # no time passes, so no heartbeat is due
    assert cluster.owner("r", "n:x") == "u"


def test_replicas_neither_commit_entries_nor_confirm_reads_nor_elect_a_leader() -> None:
    cluster = with_replicas("rs")
    cluster.crash("b", "c")
    answers = cluster.write("r", "n:x", "u"), cluster.read("r"), cluster.read("a")
    cluster.run(6.0)
    assert not any(answer.granted for answer in answers)
    assert not any(map(cluster.leads, "ars"))
    assert not cluster.engines["r"].status().serving


def test_a_replica_without_a_leader_asks_for_no_votes() -> None:
    """Its pre-vote would make a voter give up an early election."""
    cluster = with_replicas()
    cluster.crash("a")
    cluster.turn("r", campaign=True)
    assert not any(isinstance(decode(each), RequestVote) for each in cluster.in_flight("r", "b"))
    assert (cluster.raft("r").role, cluster.raft("r").leader_id) == (Role.REPLICA, None)


def test_only_a_promotion_makes_a_replica_a_voter() -> None:
    cluster = with_replicas()
    assert answer_to(cluster, add("r")).get("r").is_replica
    assert "r" in answer_to(cluster, Promote("r")).voters
    assert "r" in answer_to(cluster, Promote("r", (("stale", True, False),))).voters, "a retry"
    assert isinstance(answer_to(cluster, replica("r")), InvalidRequest)
    assert isinstance(answer_to(cluster, Promote("x")), InvalidRequest)


def test_a_replica_that_lost_its_disk_serves_once_it_is_added_again() -> None:
    cluster = with_replicas()
    cluster.grant("a", "n:x", "u")
    cluster.crash("r")
    cluster.wipe("r")
    cluster.restart("r")
    cluster.settle()
    assert not cluster.engines["r"].status().serving
    assert answer_to(cluster, replica("r")).get("r").incarnation == cluster.disks["r"].incarnation
    assert cluster.engines["r"].status().serving
    assert cluster.owner("r", "n:x") == "u"


def test_a_replica_that_missed_its_removal_stops_when_it_returns() -> None:
    cluster = with_replicas()
    cluster.isolate("r")
    answer_to(cluster, Remove("r"))
    cluster.settle(seconds=11.0)
    cluster.rejoin("r")
    cluster.run(3.0)
    assert cluster.engines["r"].removed


def test_the_leader_removes_a_member_only_if_it_has_been_silent_for_long_enough() -> None:
    cluster = with_replicas()
    for node in "ac":
        assert isinstance(answer_to(cluster, Remove(node, if_silent_ms=3000)), InvalidRequest)
    cluster.crash("c")
    assert isinstance(answer_to(cluster, Remove("c", if_silent_ms=3000)), InvalidRequest)
    cluster.settle()
    assert answer_to(cluster, Remove("c", if_silent_ms=3000)).get("c") is None


def test_a_change_that_was_decided_for_other_members_is_refused() -> None:
    """One monitor discards a replacement, while another one has already removed the old voter."""
    cluster = with_replicas()
    seen = roles(cluster)
    assert answer_to(cluster, Remove("c", seen)).get("c") is None
    assert isinstance(answer_to(cluster, Remove("r", seen)), InvalidRequest)
    assert isinstance(answer_to(cluster, Promote("r", seen)), InvalidRequest)
    assert answer_to(cluster, Remove("c", seen)).get("c") is None, "a retry"


def test_the_numbers_of_voters_and_replicas_are_limited(monkeypatch: Any) -> None:
    monkeypatch.setattr(admin, "VOTERS_MAX", 3)
    monkeypatch.setattr(admin, "REPLICAS_MAX", 1)
    cluster = with_replicas()
    for request in (replica("s"), add("s"), Promote("r")):
        assert "maximum" in answer_to(cluster, request).message
    assert isinstance(answer_to(cluster, replica("r")), Membership)


def test_replicas_in_the_configuration_are_not_founders() -> None:
    cluster = Cluster("abcr")
    cluster.crash(*"abcr")
    cluster.membership = cluster.membership.with_member(Member("r", "r:1", "r:2", voter=False))
    cluster.restart(*"abc")
    assert cluster.grants_names()
    assert [member.node_id for member in cluster.raft("a").membership.members] == list("abc")


def in_need_of_snapshots() -> Cluster:
    """The voter c and the replicas r and s."""
    cluster = with_replicas("rs", Bounds(entry_names=1))
    cluster.crash(*"crs")
    cluster.fill("a", 5)
    cluster.compact("a")
    cluster.restart(*"crs")
    for node in "crs":  # the leader learns that all three need a snapshot
        cluster.hanging.add("a")
        cluster.settle(f"ab{node}", seconds=0.3)
    cluster.hanging.clear()
    return cluster


def test_a_follower_that_fetches_nothing_does_not_hold_up_a_replica() -> None:
    cluster = in_need_of_snapshots()
    cluster.settle("abs", seconds=14.0)
    assert cluster.raft("a").lag("s") == 0


def test_replicas_fetch_a_snapshot_one_at_a_time_and_after_the_voters() -> None:
    cluster = in_need_of_snapshots()
    for node in "crs":
        cluster.settle("ab", seconds=0.7)
        sent = {each: map(decode, cluster.in_flight("a", each)) for each in "crs"}
        offered = [each for each in "crs" if any(isinstance(m, SnapshotOffer) for m in sent[each])]
        assert offered == [node]
        cluster.until(lambda node=node: cluster.raft("a").lag(node) == 0, f"ab{node}")  # type: ignore[misc]


def test_the_error_of_a_node_without_a_majority_counts_only_voters() -> None:
    cluster = with_replicas()
    cluster.cut("a", "b", "c")
    cluster.turn("a")
    assert "reaches 0 of 2 other voters" in why_unavailable(cluster.raft("a")).message


def test_a_kept_seat_is_vacant_until_it_has_a_voter_or_is_removed() -> None:
    cluster = led_by_a("abc")
    cluster.crash("c")
    assert answer_to(cluster, Remove("c", keep_seat=True)).vacant == ("c",)
    kept = answer_to(cluster, Remove("c", keep_seat=True))
    assert kept.with_member(Member("c-gen2", "", "", voter=False)).vacant == ("c",)
    assert kept.with_member(Member("c-gen2", "", "")).vacant == ()
    assert cluster.engines["b"].status().vacant == ("c",)
    last = answer_to(cluster, Remove("c"))
    assert (last.vacant, last.removed) == ((), ("c",))
