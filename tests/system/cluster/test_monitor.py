"""The monitor with real processes in three regions, under load. No call may fail."""

import json
import re
import shutil
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from prometheus_client.parser import text_string_to_metric_families

from namestore.cli.monitor.metrics import METRICS
from namestore.localcluster import LocalCluster
from namestore.localcluster._process import HOST, free_ports
from namestore.localcluster._regions import Regions
from tests.support.callers import Load, in_thread
from tests.support.cluster import SERVE_SECONDS, judge, logs_of_failures
from tests.support.eventually import eventually
from tests.support.history import History
from tests.support.monitor import MonitorProcess
from tests.support.programs import run_program

pytestmark = pytest.mark.cluster

_ROUND_TRIPS = {("us", "eu"): 0.01, ("eu", "ap"): 0.02, ("us", "ap"): 0.03}
_GUIDE = Path(__file__).parents[3] / "docs/guides/monitor.md"
_STEPS = ("create", "add", "remove", "promote", "destroy")


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[LocalCluster, Regions]]:
    """n1 in us, n2 in eu and n3 in ap. Tests replace n1 and n2, but never n3."""
    path = tmp_path_factory.mktemp("regions")
    cluster = LocalCluster.create(path, regions=["us", "eu", "ap"], base_port=0)
    with Regions(cluster, _ROUND_TRIPS) as regions, cluster:
        cluster.bring_up(SERVE_SECONDS)
        yield cluster, regions


@pytest.fixture
def regions(place: tuple[LocalCluster, Regions]) -> Regions:
    return place[1]


@pytest.fixture
def cluster(place: tuple[LocalCluster, Regions], history: History) -> Iterator[LocalCluster]:
    """The cluster under a light load. Afterwards, it has three voters and no other host."""
    cluster, regions = place
    with logs_of_failures(cluster):
        with Load(cluster.endpoints, history, callers=2, timeout=SERVE_SECONDS, pause=0.1) as load:
            load.wait_for_answers(2)
            yield cluster
            regions.heal()
            load.wait_for_answers(4)
        assert all(operation.answered for operation in history.operations)
        cluster.reload()
        judge(cluster, history)
    with cluster.connect(timeout=SERVE_SECONDS) as store:
        assert {(m.node_id, m.voter) for m in store.cluster.members()} == {
            (n, True) for n in cluster.node_ids
        }
    assert sorted(node.region for node in cluster.config.nodes) == ["ap", "eu", "us"]


def _lose(cluster: LocalCluster, node_id: str) -> None:
    cluster.kill(node_id)
    shutil.rmtree(cluster.path / node_id)


def _is_gone(cluster: LocalCluster, node_id: str) -> bool:
    with cluster.locked(wait=True):
        cluster.reload()
    return node_id not in cluster.node_ids


@pytest.mark.full
def test_the_leader_follows_preference_and_reach_and_a_short_cut_costs_no_host(
    cluster: LocalCluster, regions: Regions
) -> None:
    with cluster.connect(timeout=SERVE_SECONDS) as store:
        store.cluster.transfer_leadership("n3")
    with MonitorProcess(cluster, leader_regions=["us", "eu"], dead_after=120) as monitor:
        monitor.wait_for("transfer n1")
        regions.cut_off("ap")
        monitor.wait_until_it_says("n3 is silent")
        regions.link("eu", "ap").is_cut = False  # now only n2 reaches both others
        monitor.wait_for("transfer n2")
        cluster.wait_until_serving(timeout=SERVE_SECONDS)
    assert all(action.startswith("transfer") for action in monitor.actions("begins"))


@pytest.mark.full
def test_two_monitors_replace_a_leader_that_is_lost_with_its_disk(cluster: LocalCluster) -> None:
    with cluster.connect(timeout=SERVE_SECONDS) as store:
        store.cluster.transfer_leadership("n1")
    # The new host must start within `dead_after`, or it counts as dead, too.
    with MonitorProcess(cluster, dead_after=15), MonitorProcess(cluster, dead_after=15):
        _lose(cluster, "n1")
        eventually(lambda: _is_gone(cluster, "n1"), "n1 is destroyed", 180)
    assert cluster.node_ids == ("n2", "n3", "n1-gen2")
    assert list(cluster.path.glob("destroyed/n1-*/n1.log")), "a voter's files are kept"


@pytest.mark.full
def test_a_new_monitor_finishes_a_replacement_after_each_step(cluster: LocalCluster) -> None:
    """Each monitor is killed as soon as it begins a step that no earlier one has begun."""
    _lose(cluster, "n2")
    begun: set[str] = set()

    def new_steps() -> set[str]:
        return {action.split()[0] for action in monitor.actions("begins")} - begun

    while not _is_gone(cluster, "n2"):
        with MonitorProcess(cluster, dead_after=2) as monitor:
            eventually(lambda: new_steps() or _is_gone(cluster, "n2"), "a step", 120, 0.005)
        begun |= new_steps()
    assert begun >= set(_STEPS)
    assert "n2-gen2" in cluster.node_ids


@pytest.mark.full
def test_a_host_that_died_during_its_repair_is_replaced_after_the_command_failed_and_hung(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    """The first four creations fail, and the fifth hangs until the test lets it go on."""
    if shutil.which("promtool") is None:
        pytest.skip("promtool is not installed")
    node_id = next(node.id for node in cluster.config.nodes if node.region == "eu")
    _lose(cluster, node_id)
    with cluster.connect(timeout=SERVE_SECONDS) as store:
        store.cluster.remove_member(node_id, keep_seat=True)
    script = f"""cd {tmp_path}; if [ $1 = create ]; then
        echo >> tries; [ $(wc -l < tries) -gt 4 ] || exit 1
        until [ -e go ]; do sleep 0.1; done
    fi; exec {sys.executable} -m namestore local-cluster hosts --dir {cluster.path} "$@" """
    http = f"{HOST}:{free_ports(1)[0]}"

    def metrics() -> dict[str, float]:
        text = httpx.get(f"http://{http}/metrics", trust_env=False).text
        samples = [s for family in text_string_to_metric_families(text) for s in family.samples]
        assert {sample.name for sample in samples} == METRICS.keys()
        return {each.name.removeprefix("namestore_monitor_"): each.value for each in samples}

    hosts = ["sh", "-c", script, "hosts"]
    with MonitorProcess(cluster, hosts=hosts, http=http, dead_after=1, stable_for=0.05) as monitor:
        try:
            eventually(lambda: len(monitor.actions("begins")) >= 5, "five creations", 120)
            looked = metrics()["last_look_timestamp_seconds"]
            eventually(lambda: metrics()["last_look_timestamp_seconds"] > looked, "a look", 60)
            found = metrics()
        finally:
            (tmp_path / "go").touch()
        assert (found["missing_voters"], found["failed_creations_total"]) == (1, 4)
        assert found["command_age_seconds"] > 0
        monitor.wait_for(f"destroy {node_id}")
        (config,) = re.findall(r"(?s)```yaml\n(.*?)```", _GUIDE.read_text())
        (file := tmp_path / "prometheus.yml").write_text(
            config.replace("monitor.example.org:7300", http)
        )
        found = run_program(
            "promtool", "check", "service-discovery", "--timeout=10s", file, "namestore"
        )
    cluster.reload()
    targets = {
        each["labels"]["node"]: each["labels"]["instance"] for each in json.loads(found.stdout)
    }
    assert targets == dict.fromkeys(cluster.node_ids, f"{HOST}:7301")


@contextmanager
def _reading_at(cluster: LocalCluster, node_id: str) -> Iterator[None]:
    stop, names = threading.Event(), [f"user:{number}" for number in range(1000)]

    def read() -> None:
        with cluster.connect(node_id, timeout=SERVE_SECONDS) as store:
            while not stop.is_set():
                store.lookup_many(names, stale=True)

    readers = [in_thread(read) for _ in range(3)]
    try:
        yield
    finally:
        stop.set()
        for result in readers:
            result()


@pytest.mark.full
def test_load_adds_a_replica_which_goes_when_the_load_ends(cluster: LocalCluster) -> None:
    """The thresholds are low, because the node may share its core with other tests."""
    limits = {"busy_above": 0.12, "idle_below": 0.12, "busy_for": 1, "idle_for": 3}
    with MonitorProcess(cluster, replicas={"ap": (0, 1)}, **limits) as monitor:
        with _reading_at(cluster, "n3"):
            monitor.wait_for("add ap-replica1")
        monitor.wait_for("destroy ap-replica1")
    changes = [action for action in monitor.actions() if "replica" in action]
    assert [action.split()[0] for action in changes] == ["create", "add", "remove", "destroy"]
