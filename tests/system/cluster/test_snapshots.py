"""Nodes that missed more than the log keeps are sent the state itself."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from namestore import NameStore
from namestore.client.values.names import NewName
from namestore.localcluster import LocalCluster
from tests.support.callers import Caller
from tests.support.cluster import SERVE_SECONDS, finish, role_ids, running_cluster
from tests.support.eventually import eventually
from tests.support.history import History

pytestmark = [pytest.mark.cluster, pytest.mark.full]

_PIECE_BYTES = 512 * 1024
_BATCH = 500


def _is_installed(cluster: LocalCluster, node_id: str) -> bool:
    return "snapshot.installed" in cluster.process(node_id).log_path.read_text()


def _write_entries(store: NameStore, history: History, prefix: str) -> None:
    """Several times as many log entries as the log keeps."""
    caller = Caller(store, history, prefix)
    for number in range(60):
        caller.register(f"user:{prefix}-{number}")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Not shared: a leader keeps its log for a while after it has offered a snapshot."""
    settings = {"raft": {"snapshot_entries": 20}, "limits": {"entry_bytes_max": 65536}}
    with running_cluster(tmp_path / "cluster", settings=settings) as made:
        yield made


def test_a_node_catches_up_by_snapshot(cluster: LocalCluster, history: History) -> None:
    """A node that is killed during the transfer continues it after the restart."""
    _, (behind, _) = role_ids(cluster)
    incoming = cluster.config.node(behind).data_dir / "incoming" / "files"
    cluster.kill(behind)
    with NameStore(cluster.endpoints, timeout=60) as store:
        for batch in range(40):
            # Random payloads do not compress, so the snapshot comes in many pieces.
            names = [
                NewName(f"bulk:{batch}-{number}", payload=os.urandom(1000))
                for number in range(_BATCH)
            ]
            assert all(store.register_many(names, "bulk"))
        _write_entries(store, history, "before")
        cluster.start(behind)
        eventually(lambda: _bytes_in(incoming) >= _PIECE_BYTES, "a piece", every=0.001)
        cluster.kill(behind)
        assert not _is_installed(cluster, behind), "too late to be the middle"
        cluster.start(behind)
        _write_entries(store, history, "after")
    eventually(lambda: _is_installed(cluster, behind), "installed", SERVE_SECONDS)
    finish(cluster, history)


def _bytes_in(directory: Path) -> int:
    try:
        return sum(path.stat().st_size for path in directory.iterdir())
    except FileNotFoundError:
        return 0
