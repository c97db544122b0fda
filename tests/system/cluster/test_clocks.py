"""Real nodes whose wall clocks jump, on Raft and on PostgreSQL."""

import json
import re
import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from urllib.request import urlopen

import pytest

from namestore import NameStore, Refusal
from namestore.contrib.reconcile import reconcile
from namestore.errors import InvalidRequest
from namestore.localcluster import LocalCluster
from namestore.policy import HoldBack, Policy
from tests.support import shifted_server
from tests.support.cluster import SERVE_SECONDS, logs_of_failures
from tests.support.eventually import eventually
from tests.support.postgres import Postgres
from tests.support.programs import run_program

pytestmark = [pytest.mark.cluster, pytest.mark.full]

FAKETIME = next(Path("/usr/lib").glob("*/faketime/libfaketime.so.1"), None)


class Machines:
    """Three nodes, and their database if they have one. All have the same wall clock."""

    def __init__(self, directory: Path, clock_file: Path, postgres: Postgres | None) -> None:
        self.postgres = postgres
        self.backups = directory / "backups"
        self.clock_file = clock_file
        self.shift(0)
        self.cluster = LocalCluster.create(
            directory / "cluster",
            base_port=0,
            postgres=postgres.url() if postgres else "",
            settings={} if postgres else {"backup": {"to": self.backups.as_uri()}},
            command=(sys.executable, "-P", shifted_server.__file__, str(self.clock_file)),
        )

    def shift(self, days: int) -> None:
        (new := self.clock_file.with_suffix(".new")).write_text(f"{days:+}d")
        new.replace(self.clock_file)

    def restart_all(self, days: int) -> None:
        """The power fails, and the machines start with that clock."""
        for node_id in self.cluster.node_ids:
            self.cluster.kill(node_id)
        self.shift(days)
        self.cluster.bring_up(SERVE_SECONDS)

    def warnings(self) -> str:
        return str([node.warnings for node in self.cluster.statuses().values()])

    def wait_for_warning(self, words: str) -> None:
        eventually(lambda: words in self.warnings(), words, SERVE_SECONDS)

    def logs(self) -> str:
        return "".join(self.cluster.process(n).log_path.read_text() for n in self.cluster.node_ids)

    def bases(self) -> set[Path]:
        return {path for path in self.backups.glob("*/bases/*") if "#" not in path.name}

    def run(self, *arguments: str) -> str:
        cli = (sys.executable, "-m", "namestore", "cli", "--endpoints", self.cluster.endpoints)
        done = run_program(*cli, "--json", "--timeout", "60", *arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture(params=("raft", "postgres"))
def machines(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Machines]:
    if request.param == "raft":
        yield Machines(tmp_path, tmp_path / "clock", None)
        return
    if FAKETIME is None:
        pytest.skip("libfaketime is not installed; install the package faketime")
    with Postgres(start=False) as postgres:
        (clock_file := postgres.directory / "clock").write_text("+0d")
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("LD_PRELOAD", str(FAKETIME))
            patch.setenv("FAKETIME_TIMESTAMP_FILE", str(clock_file))
            patch.setenv("FAKETIME_NO_CACHE", "1")
            patch.setenv("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            postgres.start()
        yield Machines(tmp_path, clock_file, postgres)


def days_ahead(names: NameStore, name: str) -> int:
    record = names.register(name, "o").record
    assert record is not None
    return round((record.create_time - datetime.now(UTC)) / timedelta(days=1))


def test_a_jump_of_all_clocks_does_no_lasting_damage(machines: Machines) -> None:
    cluster = machines.cluster
    with cluster, logs_of_failures(cluster), cluster.connect(timeout=SERVE_SECONDS) as names:
        cluster.bring_up(SERVE_SECONDS)
        names.put_namespace(
            "user", Policy(profile="exact", hold_back=HoldBack.fixed(timedelta(days=30)))
        )
        if machines.postgres is None:
            eventually(machines.bases, "the first backup", SERVE_SECONDS)
        names.register("user:alice", "ann")
        names.release("user:alice", "ann")
        machines.run("backup", "create", machines.backups.as_uri())
        bases = machines.bases()

        # The clocks jump, and the leader dies meanwhile.
        machines.shift(60)
        machines.wait_for_warning("the cluster's time is 60 days behind")
        cluster.kill(first := cluster.wait_for_leader(timeout=SERVE_SECONDS))
        cluster.wait_for_leader(other_than=first, timeout=SERVE_SECONDS)
        if machines.postgres is None:  # by the clocks, a backup is overdue
            eventually(lambda: machines.bases() - bases, "another backup", SERVE_SECONDS)
        else:
            eventually(lambda: f"{first} has stopped, or" in machines.logs(), "the logged change")
        cluster.bring_up(SERVE_SECONDS)
        for node_id in cluster.node_ids:
            with cluster.connect(node_id, timeout=SERVE_SECONDS) as one:
                assert days_ahead(one, f"post:during-{node_id}") == 0
                assert one.check("user:alice", "bob").refusal is Refusal.HELD_BACK
        assert bases <= machines.bases()

        def is_in_metrics() -> bool:
            url = cluster.http_url(cluster.wait_for_leader(timeout=SERVE_SECONDS))
            with urlopen(f"{url}/metrics") as metrics:  # noqa: S310  loopback
                found = re.search(rb"\nnamestore_time_offset_seconds (.+)", metrics.read())
            return found is not None and round(float(found[1]) / 86_400) == -60

        eventually(is_in_metrics, "the metric", SERVE_SECONDS)
        with pytest.raises(InvalidRequest, match="the time was not set"):
            names.cluster.set_time()
        # By the clocks, the rows were read a day ago. The names only seem older than that.
        as_of = datetime.now(UTC) + timedelta(days=59)
        assert not reconcile(names, "post", [], as_of=as_of).differences

        # The cluster cannot tell a start with wrong clocks from having been off for so long.
        machines.restart_all(61)
        machines.wait_for_warning("stepped ahead by 61 days")
        assert days_ahead(names, "post:ahead") == 61
        machines.restart_all(0)
        machines.wait_for_warning("61 days ahead of the clocks")

        read_at = datetime.now(UTC)
        step_s = json.loads(machines.run("cluster", "set-time", "--yes"))["step_seconds"]
        assert round(step_s / 86_400) == -61
        assert days_ahead(names, "post:after") == 0
        with pytest.raises(InvalidRequest, match="read the rows again"):
            reconcile(names, "post", [], as_of=read_at)
        eventually(lambda: "cluster's time" not in machines.warnings(), "the warnings end")
