"""A node whose state differs from the others' stops, and the operator sees which names differ."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from namestore.localcluster import LocalCluster
from namestore.server import EXIT_STORAGE
from tests.support.cluster import SERVE_SECONDS, running_cluster
from tests.support.programs import run_program

pytestmark = pytest.mark.cluster


def _verify(cluster: LocalCluster, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    program = sys.executable, "-m", "namestore", "cli", "--config", cluster.config_path
    return run_program(*program, "cluster", "verify", *arguments)


def _grant_alice(cluster: LocalCluster, owner: str, *node_ids: str) -> None:
    cluster.start(*node_ids)
    cluster.wait_until_serving(*node_ids, timeout=SERVE_SECONDS)
    with cluster.connect(*node_ids, timeout=SERVE_SECONDS) as store:
        assert store.register("user:alice", owner)


@pytest.mark.full
def test_a_name_that_was_granted_twice_after_a_copy_was_restored_is_found(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster") as cluster:
        with cluster.connect(timeout=SERVE_SECONDS) as store:
            store.register_many([f"user:{number}" for number in range(50)], "eve")
        assert _verify(cluster).returncode == 0
        cluster.end()
        n1, n2 = (cluster.config.node(node_id).data_dir for node_id in ("n1", "n2"))
        shutil.copytree(n2, tmp_path / "copy")
        _grant_alice(cluster, "ann", "n1", "n2")
        with cluster.connect("n1", timeout=SERVE_SECONDS) as store:
            assert store.lookup("user:alice")  # n1 has applied it
        cluster.kill("n2")
        cluster.stop("n1")
        shutil.rmtree(n2)
        shutil.copytree(tmp_path / "copy", n2)
        _grant_alice(cluster, "bob", "n2", "n3")
        with cluster.connect("n2", timeout=SERVE_SECONDS) as store:
            for number in range(10):
                store.register(f"user:later{number}", "eve")

        for _ in range(2):  # the second time, it does not start at all
            cluster.start("n1")
            assert cluster.process("n1").wait_gone(SERVE_SECONDS)
            assert cluster.process("n1").exit_code == EXIT_STORAGE
        assert cluster.process("n1").log_path.read_text().count("transport.listening") == 3
        assert "cluster verify" in cluster.process("n1").log_tail(1)

        assert _verify(cluster).returncode == 3
        verified = _verify(cluster, n1, "--json")
        (row,) = map(json.loads, verified.stdout.splitlines())
        owners = row["record"]["owner"], row["leader_record"]["owner"]
        assert (verified.returncode, row["name"], owners) == (1, "user:alice", ("ann", "bob"))


@pytest.mark.full
def test_a_node_that_has_missed_an_erasure_is_not_sent_to_a_wipe(tmp_path: Path) -> None:
    with running_cluster(tmp_path / "cluster") as cluster:
        with cluster.connect("n3", timeout=SERVE_SECONDS) as store:
            assert store.register("user:marta", "m")
            assert store.lookup("user:marta")  # n3 has applied it
        cluster.stop("n3")
        with cluster.connect("n1", "n2", timeout=SERVE_SECONDS) as store:
            assert store.erase("m")

        verified = _verify(cluster, cluster.config.node("n3").data_dir)
        assert verified.returncode == 1
        assert "until it has applied an erasure" in verified.stderr

        cluster.start("n3")
        cluster.wait_until_serving(timeout=SERVE_SECONDS)
        verified = _verify(cluster)
        assert (verified.returncode, "erasure" in verified.stderr) == (0, False)
