"""Nodes of 0.4.1 and of the current code erase accounts side by side, while users sign up."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from namestore.localcluster import LocalCluster
from tests.support.cluster import SERVE_SECONDS, logs_of_failures
from tests.support.programs import run_program
from tests.system.contract.test_owners import events
from tests.system.upgrade.releases import EARLIER, PRESENT, CommitMissing, unpack

pytestmark = [pytest.mark.cluster, pytest.mark.full]


@pytest.fixture(scope="module")
def earlier(tmp_path_factory):
    try:
        return unpack(EARLIER["0.4.1"], tmp_path_factory.mktemp("earlier"))
    except CommitMissing as missing:
        pytest.skip(str(missing))


@pytest.fixture(params=("raft", "postgres"))
def mixed(request, tmp_path, earlier):
    """A cluster in which only n1 is upgraded."""
    url = request.getfixturevalue("postgres").url() if request.param == "postgres" else ""
    path = tmp_path / "cluster"
    with (
        LocalCluster.create(path, base_port=0, postgres=url, command=PRESENT.server) as new,
        LocalCluster(path, command=earlier.server) as old,
        logs_of_failures(new),
    ):
        old.start("n2", "n3")
        new.start("n1")
        new.wait_until_serving(timeout=SERVE_SECONDS)
        yield new


def sign_up_until(cluster, stop):
    """Returns the number of sign-ups."""
    number = 0
    with cluster.connect(timeout=SERVE_SECONDS) as names:
        while not stop.wait(0.005):
            number += 1
            assert names.register(f"user:visitor-{number}", f"visitor-{number}")
    return number


def erase_accounts(cluster, node_id):
    with cluster.connect(node_id, timeout=SERVE_SECONDS) as names:
        for number in range(10):
            owner = f"secret-{node_id}-{number}"
            if node_id == "n1":  # only a new node finds this, but all nodes apply its steps
                names.claims.claim(f"try-{number}", "eu", "failed", names=[f"user:{owner}"])
                names.claims.settle("eu", rolled_back=[f"try-{number}"])
            names.register(f"user:{owner}", owner)
            names.register(f"post:{owner}/title", "post")
            names.release(f"post:{owner}/title", "post")
            result = names.erase(owner)
            assert (result.complete, result.released) == (True, 1)


def test_a_mixed_cluster_erases_under_load(mixed, earlier):
    stop = threading.Event()
    with ThreadPoolExecutor() as pool:
        load = pool.submit(sign_up_until, mixed, stop)
        try:
            for erasing in [pool.submit(erase_accounts, mixed, each) for each in ("n1", "n2")]:
                erasing.result()
        finally:
            stop.set()
    if mixed.config.postgres is None:
        mixed.wait_until_equal(SERVE_SECONDS)
    for node_id in mixed.node_ids:
        with mixed.connect(node_id, timeout=SERVE_SECONDS) as names:
            assert "secret" not in repr(events(names))
            assert len(list(names.list("user:visitor-"))) == load.result()

    def exit_code_of_old_command(owner):
        words = "--endpoints", mixed.endpoint("n1"), "erase", "--yes", "--owner", owner
        return run_program(*earlier.command("namestore", "cli"), *words).returncode

    assert exit_code_of_old_command("secret-n1-0") == 0
    assert exit_code_of_old_command("mistyped") == 1
