"""A read replica as a real process, with TLS and tokens."""

import shutil
from pathlib import Path

import pytest

from namestore.client.values.cluster import NodeRole
from namestore.localcluster import LocalCluster
from namestore.localcluster._process import SERVER_COMMAND
from tests.support.cluster import SERVE_SECONDS, environment_of, logs_of_failures
from tests.support.eventually import eventually

pytestmark = pytest.mark.cluster


@pytest.mark.full
def test_a_replica_joins_by_itself_also_after_losing_its_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = LocalCluster.create(tmp_path, nodes=1, base_port=0, tls=True)
    for variable, value in environment_of(cluster).items():
        monkeypatch.setenv(variable, value)
    with cluster, logs_of_failures(cluster):
        cluster.start()
        cluster.create_node("r1", "far")
        assert any("--join" in warning for warning in cluster.statuses()["r1"].warnings)
        for life in range(2):
            cluster.kill("r1")
            shutil.rmtree(tmp_path / "r1")
            cluster.process("r1").start((*SERVER_COMMAND, "--join"))
            cluster.wait_until_serving(timeout=SERVE_SECONDS)
            with cluster.connect("r1", timeout=SERVE_SECONDS) as names:
                assert names.register(f"user:{life}", owner="ann")
                assert names.lookup("user:0")
                assert names.cluster.status()[0].node.raft.role is NodeRole.REPLICA
        with cluster.connect(timeout=SERVE_SECONDS) as names:
            assert all(member.voter for member in names.cluster.promote_member("r1"))
            eventually(lambda: names.cluster.transfer_leadership("r1") == "r1", "r1 leads")
