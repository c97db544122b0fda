"""Members join and leave under load. Each test ends with the three founders as members."""

import re
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor

import pytest

from namestore import NameStore, errors
from namestore.localcluster import LocalCluster
from namestore.localcluster._process import NodeProcess
from namestore.server import EXIT_REMOVED
from tests.support.callers import Load
from tests.support.cluster import SERVE_SECONDS, endpoints_of, finish, judge, running_cluster
from tests.support.eventually import eventually
from tests.support.history import History
from tests.support.programs import run_program
from tests.support.strict_cluster import StrictCluster

pytestmark = [pytest.mark.cluster, pytest.mark.full]

FOUNDERS = ["n1", "n2", "n3"]
ALL = [*FOUNDERS, "n4", "n5"]
REJOIN = "--wipe-and-rejoin"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Three members, and two nodes that are configured, but are not members and do not run.

    The founders' files do not name the others: the log says who is a member.
    """
    path = tmp_path_factory.mktemp("members")
    with running_cluster(path, nodes=5, start=False) as made:
        text = made.config_path.read_text()
        for newcomer in ("n4", "n5"):
            section = rf'\[\[nodes\]\]\nid = "{newcomer}"\n(?:[a-z_]+ = .*\n)*\n?'
            text = re.sub(section, "", text)
        for node_id in FOUNDERS:
            (path / f"{node_id}.toml").write_text(text)
        made.start(*FOUNDERS)
        made.wait_until_serving(*FOUNDERS, timeout=SERVE_SECONDS)
        yield made


def _add(cluster: LocalCluster, store: NameStore, node_id: str) -> list[str]:
    """Adds a node and returns the voters."""
    node = cluster.config.node(node_id)
    members = store.cluster.add_member(node.id, node.raft, node.grpc, timeout=SERVE_SECONDS)
    return [member.node_id for member in members if member.voter]


def _voters(store: NameStore) -> list[str]:
    return [member.node_id for member in store.cluster.members() if member.voter]


def _warnings(cluster: LocalCluster, node_id: str) -> list[str]:
    return list(cluster.statuses()[node_id].warnings)


def _finish(cluster: LocalCluster, history: History) -> None:
    cluster.start(*FOUNDERS)
    cluster.wait_until_serving(*FOUNDERS, timeout=SERVE_SECONDS)
    for node_id in ("n4", "n5"):
        eventually(lambda node_id=node_id: cluster.process(node_id).pid is None, "stopped")  # type: ignore[misc]
    judge(cluster, history)


def _change_with_kill(
    cluster: LocalCluster, load: Load, victim: str, change: Callable[[], object]
) -> None:
    """Kills a node while the change is under way, and starts it again. The change succeeds."""
    with ThreadPoolExecutor(1) as beside:
        load.wait_for_answers(10)
        under_way = beside.submit(change)
        cluster.kill(victim)
        load.wait_for_answers(10)
        cluster.start(victim)
        under_way.result(SERVE_SECONDS)


def test_a_cluster_grows_to_five_nodes_and_shrinks_again_under_load(
    cluster: LocalCluster, history: History
) -> None:
    """During the changes, the leader, a follower and the new node are killed. Then each node leads
    in turn."""
    with (
        Load(endpoints_of(cluster, FOUNDERS), history) as load,
        NameStore(endpoints_of(cluster, ALL), timeout=SERVE_SECONDS) as store,
    ):
        cluster.start("n4", "n5")
        for newcomer in ("n4", "n5"):
            cluster.wait_until_answering(newcomer)
        leader = cluster.wait_for_leader(timeout=SERVE_SECONDS)
        _change_with_kill(cluster, load, leader, lambda: _add(cluster, store, "n4"))
        _change_with_kill(cluster, load, "n5", lambda: _add(cluster, store, "n5"))
        cluster.wait_until_serving(*ALL, timeout=SERVE_SECONDS)
        assert _voters(store) == ALL
        _change_with_kill(cluster, load, "n2", lambda: store.cluster.remove_member("n5"))
        leader = cluster.wait_for_leader(timeout=SERVE_SECONDS)
        _change_with_kill(cluster, load, leader, lambda: store.cluster.remove_member("n4"))
        cluster.wait_until_serving(*FOUNDERS, timeout=SERVE_SECONDS)
        assert _voters(store) == FOUNDERS
        for node_id in FOUNDERS:
            assert store.cluster.transfer_leadership(node_id) == node_id
            load.wait_for_answers(10)
        with pytest.raises(errors.InvalidRequest):
            store.cluster.transfer_leadership("n4")
    _finish(cluster, history)


def test_only_one_membership_change_runs_at_a_time(cluster: LocalCluster, history: History) -> None:
    shutil.rmtree(cluster.path / "n4", ignore_errors=True)
    with NameStore(endpoints_of(cluster, FOUNDERS), timeout=SERVE_SECONDS) as store:
        with ThreadPoolExecutor(1) as beside:
            waiting = beside.submit(_add, cluster, store, "n4")
            eventually(lambda: len(store.cluster.members()) == 4, "n4 is taken in")
            with pytest.raises(errors.ChangeUnderWay):
                _add(cluster, store, "n5")
            assert "n4" not in [member.node_id for member in store.cluster.remove_member("n4")]
            cluster.start("n4")  # the client's retry adds it again
            assert waiting.result(SERVE_SECONDS) == [*FOUNDERS, "n4"]
        store.cluster.remove_member("n4")
        eventually(lambda: cluster.process("n4").pid is None, "n4 stopped")
        assert cluster.process("n4").exit_code == EXIT_REMOVED
        cluster.start("n4")
        cluster.wait_until_answering("n4")
        assert not cluster.statuses()["n4"].serving
        assert any("members add n4" in each for each in _warnings(cluster, "n4"))
        cluster.kill("n4")
    _finish(cluster, history)


def _rejoin(cluster: StrictCluster, node_id: str) -> NodeProcess:
    cluster.process(node_id).pid_path.unlink(missing_ok=True)
    command = (*cluster.command, REJOIN, "--yes")
    process = NodeProcess(node_id, cluster.path, command)
    process.start()
    return process


def _refused(cluster: StrictCluster, node_id: str, options: Sequence[str] = ()) -> int:
    """The exit code of a refused rejoin."""
    config = cluster.process(node_id).config_path
    command = [*cluster.command, "--config", str(config), "--node", node_id, REJOIN, *options]
    return run_program(*command, stdin=subprocess.DEVNULL).returncode


def test_an_emptied_node_neither_votes_nor_serves_until_it_rejoins(
    strict: StrictCluster, history: History
) -> None:
    """It says why. The documented command brings it back, even if it is interrupted."""
    access = strict.credentials.arguments()
    with Load(endpoints_of(strict, ["n1", "n3"]), history, access=access) as load:
        load.wait_for_answers(20)
        strict.kill("n2")
        shutil.rmtree(strict.path / "n2")
        strict.start("n2")
        strict.wait_until_answering("n2")
        eventually(lambda: any(REJOIN in each for each in _warnings(strict, "n2")), "it says why")
        load.wait_for_answers(20)
        assert not strict.statuses()["n2"].serving
        assert _refused(strict, "n2", ["--yes"]) == 3, "it runs"
        strict.kill("n2")
        assert _refused(strict, "n2") == 2, "nobody confirmed it"

        first = _rejoin(strict, "n2")
        eventually(lambda: "rejoin.wiped" in first.log_tail(), "its data is wiped")
        first.signal(signal.SIGKILL)
        first.wait_gone(SERVE_SECONDS)
        again = _rejoin(strict, "n2")
        strict.wait_until_serving("n2", timeout=SERVE_SECONDS)
        load.wait_for_answers(20)
    with strict.connect() as store:
        assert _voters(store) == FOUNDERS
    finish(strict, history)
    again.signal(signal.SIGTERM)
    assert again.wait_gone(SERVE_SECONDS)
