"""`up` starts all missing nodes or none, and every state of a node is shown."""

import signal
from collections.abc import Mapping
from unittest.mock import Mock

import pytest

from namestore.client.values.cluster import NodeStatus, status_from
from namestore.localcluster import LocalCluster, LocalClusterError
from namestore.localcluster._cli import node_rows
from namestore.v1 import cluster_pb2
from tests.localcluster.conftest import wait_ready

ALL = ["n1", "n2", "n3"]


def _answer(cluster: LocalCluster, statuses: Mapping[str, cluster_pb2.StatusResponse]) -> None:
    """Makes the running nodes answer with these statuses."""

    def answers() -> dict[str, NodeStatus]:
        return {n: status_from(statuses[n]) for n in cluster.running() if n in statuses}

    cluster.statuses = answers  # type: ignore[method-assign]


def _serving(*voters: str) -> cluster_pb2.StatusResponse:
    members = [cluster_pb2.Member(node_id=node_id, voter=node_id in voters) for node_id in ALL]
    return cluster_pb2.StatusResponse(raft={"members": members})


def test_up_starts_only_stopped_nodes(cluster: LocalCluster) -> None:
    """It does not restart running nodes."""
    _answer(cluster, dict.fromkeys(ALL, _serving(*ALL)))
    assert cluster.bring_up(10) == ALL
    survivor = cluster.process("n1").pid
    cluster.process("n2").signal(signal.SIGKILL)
    assert cluster.process("n2").wait_gone(10)
    cluster.kill("n3")
    assert cluster.bring_up(10) == ["n2", "n3"]
    assert cluster.process("n1").pid == survivor
    assert cluster.bring_up(10) == []


def test_up_does_not_wait_for_a_node_that_is_not_a_member(cluster: LocalCluster) -> None:
    waiting = cluster_pb2.StatusResponse(not_serving=True)
    _answer(cluster, {"n1": _serving("n1", "n2"), "n2": _serving("n1", "n2"), "n3": waiting})
    assert cluster.bring_up(10) == ALL
    cluster.end()
    _answer(cluster, {"n1": _serving(*ALL), "n2": _serving(*ALL), "n3": waiting})
    with pytest.raises(LocalClusterError, match="all members are ready"):
        cluster.bring_up(0.01)
    assert cluster.running() == []


def test_a_failed_up_stops_the_nodes_that_it_started(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It fails because a node ends at once, or because of an interrupt."""
    _answer(cluster, {})
    cluster.start("n1")
    wait_ready(cluster.process("n1"))
    with monkeypatch.context() as patch:
        patch.setenv("STAND_IN", "3")
        with pytest.raises(LocalClusterError, match="exit code 3") as failure:
            cluster.bring_up(10)
    assert "this is why it failed" in failure.value.log_tail
    assert cluster.running() == ["n1"]

    cluster.statuses = Mock(side_effect=KeyboardInterrupt)  # type: ignore[method-assign]
    with pytest.raises(KeyboardInterrupt):
        cluster.bring_up(10)
    assert cluster.running() == ["n1"]


def test_stop_sends_sigterm_and_end_kills(
    cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node that ignores SIGTERM is left running by `stop` and killed by `end`."""
    cluster.start("n1")
    monkeypatch.setenv("STAND_IN", "deaf")
    cluster.start("n2")
    for node_id in ("n1", "n2"):
        wait_ready(cluster.process(node_id))
    cluster.pause("n1")
    with pytest.raises(LocalClusterError, match="still running"):
        cluster.stop("n2", timeout=0.05)
    assert cluster.running() == ["n1", "n2"]
    assert cluster.end(timeout=0.3) == ["n2"]
    assert cluster.process("n1").exit_code == 0  # a paused node is resumed, and hears SIGTERM
    assert not list(cluster.path.glob("*.pid"))


def test_every_state_of_a_node_is_shown(cluster: LocalCluster) -> None:
    """This includes nodes that do not answer."""
    assert {row["health"] for row in node_rows(cluster)} == {"down"}
    leader = cluster_pb2.StatusResponse(
        raft={"role": "LEADER", "commit_index": 20, "applied_index": 20, "term": 3}
    )
    follower = cluster_pb2.StatusResponse(not_serving=True, raft={"applied_index": 13})
    _answer(cluster, {"n1": leader, "n2": follower})
    cluster.start()
    rows = [(row["role"], row["term"], row["lag"], row["health"]) for row in node_rows(cluster)]
    assert rows[0] == ("leader", 3, 0, "serving")
    assert rows[1][2:] == (7, "not serving")
    assert rows[2] == (None, None, None, "no answer")
    cluster.process("n3").signal(signal.SIGKILL)
    cluster.process("n3")._child.wait()  # type: ignore[union-attr]
    assert node_rows(cluster)[2]["health"] == "exited; see its log"
