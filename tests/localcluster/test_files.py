"""New clusters get a valid configuration, and only what this tool created is removed."""

import errno
import fcntl
import shutil
import stat
from pathlib import Path

import pytest

from namestore.errors import ConfigError
from namestore.localcluster import LocalCluster, LocalClusterError
from namestore.localcluster._files import choose_addresses
from namestore.server.config import check_machine, check_node
from namestore.server.config_file import load
from namestore.server.engines.raft.transport.tls import load_contexts
from tests.localcluster.conftest import COMMAND
from tests.support.failing_paths import failing
from tests.support.programs import files_that_git_adds


def _created(path: Path) -> LocalCluster:
    cluster = LocalCluster.create(path, base_port=0)
    (path / "n1").mkdir()
    (path / "n1" / "data").write_text("x")
    (path / "n1.log").write_text("x")
    return cluster


def test_the_first_port_determines_the_ports_of_a_new_cluster() -> None:
    assert choose_addresses(2, 7101) == {
        "n1": ("127.0.0.1:7101", "127.0.0.1:7201", "127.0.0.1:7301"),
        "n2": ("127.0.0.1:7102", "127.0.0.1:7202", "127.0.0.1:7302"),
    }


def test_an_existing_cluster_is_kept(tmp_path: Path) -> None:
    """Options that contradict its configuration are refused. Each cluster has a different name."""
    settings = {"limits": {"request_timeout_ms": 1234}}
    first = LocalCluster.create(tmp_path / "c", nodes=2, base_port=0, settings=settings)
    assert first.config.limits.request_timeout_ms == 1234
    assert LocalCluster.create(tmp_path / "c", base_port=0).config == first.config
    assert LocalCluster.create(tmp_path / "d", base_port=0).config.name != first.config.name
    for option, wanted in (("nodes", 5), ("base_port", 7000), ("tls", True)):
        with pytest.raises(ConfigError, match=f"--{option.replace('_', '-')}.*down --wipe"):
            LocalCluster.create(tmp_path / "c", **{option: wanted})  # type: ignore[arg-type]


def test_a_local_cluster_starts_open_but_a_copy_of_its_file_does_not(tmp_path: Path) -> None:
    """The file lacks the setting, like those of earlier releases."""
    file = LocalCluster.create(tmp_path / "c", base_port=0).config_path
    assert "starts_open" not in file.read_text()
    assert load(file).starts_open
    assert not load(shutil.copy(file, tmp_path)).starts_open
    file.write_text(file.read_text().replace("[cluster]", "[cluster]\nstarts_open = false"))
    assert not load(file).starts_open


@pytest.mark.skipif(not shutil.which("git"), reason="git is not installed")
def test_git_adds_no_file_of_a_cluster(tmp_path: Path) -> None:
    """With TLS, they include keys and tokens."""
    LocalCluster.create(tmp_path / "c", base_port=0, tls=True)
    (tmp_path / "app.py").touch()
    assert files_that_git_adds(tmp_path) == ["app.py"]


def test_a_configuration_that_cannot_be_examined_is_not_replaced(tmp_path: Path) -> None:
    first = LocalCluster.create(tmp_path, base_port=0)
    with failing(errno.EIO, first.config_path), pytest.raises(OSError, match="Input/output"):
        LocalCluster.create(tmp_path, base_port=0)
    assert LocalCluster(tmp_path).config == first.config


def test_a_directory_with_other_files_is_refused(tmp_path: Path) -> None:
    """It stays unchanged. Data of `namestore-server --dev` in the same directory is allowed."""
    (tmp_path / "cluster.toml").write_text("mine")
    for command in (LocalCluster, LocalCluster.create):
        with pytest.raises(ConfigError):
            command(tmp_path)
    (tmp_path / "cluster.toml").rename(tmp_path / "thesis.txt")
    with pytest.raises(ConfigError, match=r"thesis\.txt"):
        LocalCluster.create(tmp_path)
    assert [entry.name for entry in tmp_path.iterdir()] == ["thesis.txt"]
    (tmp_path / "thesis.txt").unlink()
    (tmp_path / "dev").mkdir()
    assert LocalCluster.create(tmp_path, base_port=0).wipe() == ["dev"]


def test_wipe_removes_only_its_own_files(tmp_path: Path) -> None:
    """`wipe` keeps other files and returns their names. It does not follow links, because users may
    have moved data."""
    assert _created(tmp_path / "c").wipe() == []
    assert not (tmp_path / "c").exists()

    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    (elsewhere / "precious").write_text("x")
    cluster = _created(tmp_path / "c")
    (cluster.path / "notes.txt").write_text("mine")
    (cluster.path / "n2").symlink_to(elsewhere)
    assert cluster.wipe() == ["n2", "notes.txt"]
    assert (elsewhere / "precious").exists()


def test_wipe_refuses_while_data_is_in_use(tmp_path: Path) -> None:
    """A node that was started by hand uses it."""
    cluster = _created(tmp_path / "c")
    with (cluster.path / "n1" / "LOCK").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        lock.write("4711   \nnamestore\n")
        lock.flush()
        with pytest.raises(LocalClusterError, match=r"n1 is in use by pid 4711"):
            cluster.wipe()
    assert (cluster.path / "n1" / "data").exists()


def test_each_node_gets_its_own_certificate(tmp_path: Path) -> None:
    """`start` replaces a missing one, and applies changes of cluster.toml."""
    path = tmp_path / "c"
    with LocalCluster.create(path, base_port=0, tls=True, command=COMMAND) as cluster:
        cluster.start()
        certificates = {file: file.read_bytes() for file in (path / "tls").glob("n*.pem")}
        (path / "tls" / "n2.pem").unlink()
        with cluster.config_path.open("a") as config:
            config.write("\n[limits]\nrequest_timeout_ms = 1234\n")
        cluster.start()
        for node_id in cluster.node_ids:
            own = load(cluster.process(node_id).config_path)
            assert (own.nodes, own.limits.request_timeout_ms) == (cluster.config.nodes, 1234)
            assert own.tls is not None
            check_node(own, node_id)
            check_machine(own, node_id)
            load_contexts(own.tls, own.name, node_id)
        changed = [
            file.stem for file, before in certificates.items() if file.read_bytes() != before
        ]
        assert changed == ["n2"]
        secrets = [*(path / "tls").glob("*.key"), *(path / "tls").glob("*.token")]
        assert {stat.S_IMODE(file.stat().st_mode) for file in secrets} == {0o600}
    assert cluster.wipe() == []
