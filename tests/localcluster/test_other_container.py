"""A pid is used only where it is valid, although another container can share the folder."""

import shutil
import sys

import pytest

from namestore.localcluster import LocalCluster, LocalClusterError
from tests.localcluster.conftest import wait_ready
from tests.support.programs import run_program

_CONTAINER = "unshare", "--user", "--map-root-user", "--pid", "--fork"


def test_a_pid_from_another_place_gets_no_signal(cluster: LocalCluster) -> None:
    """The stand-in plays the unrelated process that has the same pid here."""
    cluster.start("n1")
    process = cluster.process("n1")
    wait_ready(process)
    own = process.pid_path.read_text()
    process.pid_path.write_text(f"{process.pid}\nanother place")
    try:
        for end in (cluster.end, lambda: cluster.stop("n1"), lambda: cluster.kill("n1")):
            with pytest.raises(LocalClusterError, match="in another container"):
                end()
        assert cluster.running() == ["n1"]
    finally:
        process.pid_path.write_text(own)


def test_a_node_whose_file_has_only_a_pid_can_be_stopped(cluster: LocalCluster) -> None:
    """Release 0.1.0 writes such files."""
    cluster.start("n1")
    process = cluster.process("n1")
    wait_ready(process)
    process.pid_path.write_text(str(process.pid))
    assert cluster.stop("n1")
    assert cluster.running() == []


@pytest.mark.full
def test_down_refuses_in_another_namespace_of_pids(cluster: LocalCluster) -> None:
    if not shutil.which("unshare") or run_program(*_CONTAINER, "true").returncode:
        pytest.skip("this machine does not let the tests create namespaces")
    cluster.start()
    program = sys.executable, "-c", "from namestore.localcluster._cli import main; main()"
    result = run_program(*_CONTAINER, *program, "down", "--wipe", "--dir", cluster.path)
    assert (result.returncode, "in another container" in result.stderr) == (1, True), result.stderr
    assert cluster.running() == ["n1", "n2", "n3"]
    assert cluster.config_path.exists()
