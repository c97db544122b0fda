"""A node with damaged files refills itself from the others, without an operator."""

from contextlib import suppress
from pathlib import Path

import pytest

from namestore.errors import Unavailable
from namestore.localcluster import LocalCluster
from namestore.localcluster._files import without_node
from namestore.server import EXIT_STORAGE
from tests.support.callers import Load
from tests.support.cluster import SERVE_SECONDS, finish, role_ids
from tests.support.history import History
from tests.support.strict_cluster import StrictCluster

pytestmark = [pytest.mark.cluster, pytest.mark.full]

_NAMES = [f"filler:{number * 2654435761 % 2**32:08x}" for number in range(3000)]


def _flip(path: Path, place: int) -> None:
    with path.open("r+b") as file:
        file.seek(place)
        byte = file.read(1)[0]
        file.seek(place)
        file.write(bytes((byte ^ 1,)))


def _stop_with_names(cluster: LocalCluster, node_id: str) -> Path:
    """Stops a node whose state has all names. Returns its data directory."""
    with cluster.connect(node_id, timeout=SERVE_SECONDS) as store:
        store.register_many(_NAMES, "ann")
        assert store.lookup(_NAMES[-1])
    cluster.stop(node_id)
    path = cluster.config.node(node_id).data_dir
    cluster.process(node_id).log_path.write_text("")
    return path


def _wait_for(cluster: LocalCluster, node_id: str, event: str) -> None:
    log = cluster.process(node_id).log_path
    cluster.wait_until(lambda: event in log.read_text(), event, timeout=2 * SERVE_SECONDS)


def test_damage_to_applied_log_entries_on_two_nodes_stops_neither(strict: StrictCluster) -> None:
    for node_id in ("n1", "n2"):
        segment = max((_stop_with_names(strict, node_id) / "log").glob("*.wal"))
        _flip(segment, segment.read_bytes().index(_NAMES[5].encode()))
        strict.start(node_id)
        strict.wait_until_serving(timeout=SERVE_SECONDS)
        _wait_for(strict, node_id, "log.damaged_entries_dropped")
    for node_id in ("n1", "n2"):
        with strict.connect(node_id, timeout=SERVE_SECONDS) as store:
            assert all(store.lookup_many(_NAMES))
            assert store.register(f"user:after-{node_id}", "ann")


def test_a_running_node_writes_a_damaged_identity_again(strict: StrictCluster) -> None:
    file = strict.config.node("n1").data_dir / "identity"
    before = file.read_bytes()
    _flip(file, 40)
    _wait_for(strict, "n1", "identity.repaired")
    assert file.read_bytes() == before


def test_a_running_node_finds_a_damaged_table_and_refills_itself(
    strict: StrictCluster, history: History
) -> None:
    _, (node_id, _) = role_ids(strict)
    path = _stop_with_names(strict, node_id)
    table = max(path.glob("state/*/*.sst"), key=lambda each: each.stat().st_size)
    _flip(table, table.stat().st_size // 3)
    strict.start(node_id)
    pid = strict.process(node_id).pid
    # No writes yet: if the node fell behind, a snapshot would replace the damaged table.
    _wait_for(strict, node_id, "repair.restarting")
    with Load(strict.endpoints, history, access=strict.credentials.arguments()):
        _wait_for(strict, node_id, "repair.complete")
    assert strict.process(node_id).pid == pid
    assert (path / "damaged" / table.relative_to(path)).exists()
    finish(strict, history)


def test_a_node_that_cannot_start_refills_itself_but_not_twice_in_a_day(
    strict: StrictCluster,
) -> None:
    path = _stop_with_names(strict, "n3")
    _flip(path / "identity", 40)
    strict.start("n3")
    _wait_for(strict, "n3", "repair.complete")
    with strict.connect("n3", timeout=SERVE_SECONDS) as store:
        assert all(store.lookup_many(_NAMES))
        assert all(member.voter for member in store.cluster.members())
    strict.stop("n3")
    _flip(path / "state" / "CURRENT", 2)
    strict.start("n3")
    assert strict.process("n3").wait_gone(SERVE_SECONDS)
    assert strict.process("n3").exit_code == EXIT_STORAGE
    assert "less than a day ago" in strict.process("n3").log_tail(1)


def test_a_node_repairs_itself_although_its_file_lists_no_other_member(
    cluster: LocalCluster,
) -> None:
    """As after the replacement of all others. This cluster has neither TLS nor tokens."""
    path, own = _stop_with_names(cluster, "n1"), cluster.path / "n1.toml"
    own.write_text(without_node(without_node(cluster.config_path.read_text(), "n2"), "n3"))
    _flip(path / "identity", 40)
    cluster.start("n1")
    _wait_for(cluster, "n1", "repair.complete")
    with cluster.connect("n1", timeout=SERVE_SECONDS) as store:
        assert all(store.lookup_many(_NAMES))
        assert not store.cluster.status()[0].node.raft.vacant_seats


@pytest.mark.parametrize("strict", ("separate certificate",), indirect=True)
def test_a_node_that_a_damaged_block_stops_refills_itself(strict: StrictCluster) -> None:
    path = _stop_with_names(strict, "n2")
    table = max(path.glob("state/*/*.sst"), key=lambda each: each.stat().st_size)
    _flip(table, table.stat().st_size * 7 // 10)  # among the records of the names
    (table.parent / "CHECKSUMS").unlink()  # so that a read finds the damage
    strict.start("n2")
    strict.wait_until_serving(timeout=SERVE_SECONDS)
    with strict.connect("n2", timeout=2) as store, suppress(Unavailable):
        store.lookup_many(_NAMES)
    _wait_for(strict, "n2", "repair.complete")
    assert "server.fatal" in strict.process("n2").log_path.read_text()
    strict.wait_until_equal(timeout=SERVE_SECONDS)
