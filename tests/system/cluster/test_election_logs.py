"""The logs of real nodes tell who led when, and why that ended."""

import json
from pathlib import Path

import pytest

from namestore.localcluster import LocalCluster
from namestore.localcluster._process import SERVER_COMMAND
from tests.support.cluster import SERVE_SECONDS, logs_of_failures
from tests.support.eventually import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.full]


def test_the_logs_name_every_leader_and_why_it_ended(tmp_path: Path) -> None:
    cluster = LocalCluster.create(
        tmp_path, base_port=0, command=(*SERVER_COMMAND, "--log-format", "json")
    )

    def wait_for(words: str, *node_ids: str, **fields: object) -> None:
        def is_logged() -> bool:
            logs = (cluster.process(n).log_path.read_text() for n in node_ids or cluster.node_ids)
            lines = (line for log in logs for line in log.split("\n")[:-1])
            events = (json.loads(line) for line in lines if "election.changed" in line)
            return any(
                words in each["reason"] and fields.items() <= each.items() for each in events
            )

        eventually(is_logged, f"{words} {fields}", SERVE_SECONDS)

    def elected(other_than: str | None = None) -> str:
        leader = cluster.wait_for_leader(other_than, timeout=SERVE_SECONDS)
        with cluster.connect(leader, timeout=SERVE_SECONDS) as names:
            node = names.cluster.status()[0].node
        assert node is not None
        if node.leader_id == leader:
            wait_for("elected by", leader, role="leader", term=node.require_raft().term)
        wait_for(f"hears {leader} lead", role="follower", leader=leader)
        return leader

    with cluster, logs_of_failures(cluster):
        cluster.bring_up(SERVE_SECONDS)
        cluster.pause(first := elected())
        wait_for(f"has not heard the leader {first}", role="candidate")
        # If the paused leader resumed before this election ends, it could lead again.
        successor = elected(first)
        cluster.resume(first)
        wait_for("", first, role="follower", leader=successor)

        cluster.stop(second := elected())
        wait_for(f"{second} hands its leadership over", role="candidate")
        # The third node logs this. The former leader may not: it can first learn of the new term
        # from the third node's answer to a heartbeat.
        wait_for("takes the leadership over on request", role="follower")

        third = elected(second)
        (other,) = set(cluster.running()) - {third}
        cluster.kill(other)
        wait_for("no majority answers", third, role="follower", leader="none")
