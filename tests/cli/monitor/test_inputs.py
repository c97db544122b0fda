"""monitor.toml, the output of the command for hosts, and the command line."""

import json
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from namestore.cli.monitor import hosts
from namestore.cli.monitor.hosts import HostsCommand, HostsFailed
from namestore.cli.monitor.plan import Host
from namestore.cli.monitor.settings import Replicas, load
from namestore.client.values.cluster import MemberState
from namestore.errors import ConfigError
from namestore.localcluster import LocalCluster

EXAMPLE = Path(__file__).parents[3] / "deploy" / "monitor.example.toml"
HOST = {"id": "n4", "region": "eu", "raft": "h:1", "grpc": "h:2"}


def test_the_example_is_valid(tmp_path: Path) -> None:
    file = tmp_path / "monitor.toml"
    file.write_text(EXAMPLE.read_text().replace('"namestore-local-cluster"', '"sh"'))
    settings = load(file)
    assert (settings.dead_after, settings.replicas) == (600, {"ap-southeast": Replicas(1, 4)})


@pytest.mark.parametrize(
    ("text", "complaint"),
    (
        ('dead_after = "59s"', "must be 1m to"),
        ('dead_afer = "5m"', "did you mean dead_after"),
        ('[cluster]\nname = "c"', "this is a cluster.toml"),
        ('hosts = ["./missing.sh"]', "does not exist"),
        ("[replicas.eu]\nmin = 1", r"\[replicas\] needs it"),
        ("[replicas]\nmin = 1", "must be a table"),
        ("[replicas.eu]\nmin = 2\nmax = 1", "must be 2 to"),
        ("[replicas.eu]\nmax = 6\n[replicas.us]\nmax = 6", "at most 11"),
        ('[replicas."eu west"]', "part of its replicas' ids"),
    ),
)
def test_mistakes_in_the_file_are_explained(tmp_path: Path, text: str, complaint: str) -> None:
    (tmp_path / "monitor.toml").write_text(text)
    with pytest.raises(ConfigError, match=complaint):
        load(tmp_path / "monitor.toml")


def shell(script: str, directory: Path) -> HostsCommand:
    return HostsCommand(["sh", "-c", script, "hosts"], directory)


def test_the_command_gets_its_arguments_and_may_leave_a_process_behind(tmp_path: Path) -> None:
    script = 'echo "$@" "$NAMESTORE_MEMBERS$NAMESTORE_KEEP_DISK" >> seen; sleep 3 2>&- & '
    command = shell(f"{script} echo '{json.dumps(HOST)}'", tmp_path)
    member = MemberState("n1", "a:1", "a:2", voter=True, region="us")
    assert command.create("n4", "eu", [member]) == Host("n4", "eu", "h:1", "h:2")
    command.destroy("n1", keep_disk=True)
    assert (tmp_path / "seen").read_text().splitlines() == [
        'create n4 eu [{"id": "n1", "region": "us", "raft": "a:1", "grpc": "a:2"}]',
        "destroy n1 1",
    ]


@pytest.mark.parametrize(
    "script",
    (
        "exit 1",
        "sleep 60",
        "echo creating",
        r"printf '\377'",
        *(
            f"echo '{json.dumps(printed)}'"
            for printed in (None, [[]], HOST | {"id": "n1"}, HOST | {"raft": "h"}, {"id": "n4"})
        ),
    ),
)
def test_a_command_that_fails_or_prints_nonsense_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, script: str
) -> None:
    monkeypatch.setattr(hosts, "_CHANGE_S_MAX", 0.2)
    monkeypatch.setattr(hosts, "_LIST_S_MAX", 0.2)
    with pytest.raises(HostsFailed):
        shell(script, tmp_path).create("n4", "eu", [])
    with pytest.raises(HostsFailed):
        shell(script, tmp_path).list()


def test_a_monitor_that_stops_kills_its_command(tmp_path: Path) -> None:
    command = shell("sleep 600", tmp_path)
    threading.Timer(0.1, command.stop).start()
    with pytest.raises(HostsFailed):
        command.create("n4", "eu", [])


@pytest.mark.cluster
@pytest.mark.full
def test_a_dry_run_explains_the_next_action_and_changes_nothing(tmp_path: Path) -> None:
    """With TLS and tokens. SIGTERM ends it."""
    python = [sys.executable, "-m", "namestore"]
    command = json.dumps([*python, "local-cluster", "hosts", "--dir", "cluster"])
    (tmp_path / "monitor.toml").write_text(f"hosts = {command}\n[replicas.eu]\nmin = 1\n")
    with LocalCluster.create(tmp_path / "cluster", nodes=1, base_port=0, tls=True) as cluster:
        cluster.bring_up()
        options = {
            "--config": tmp_path / "monitor.toml",
            "--endpoints": cluster.endpoints,
            "--ca": cluster.credentials.ca,
            "--token-file": cluster.credentials.token_file,
        }
        words = [*python, "cli", "monitor", "--dry-run", *(f"{k}={v}" for k, v in options.items())]
        with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as monitor:
            line = next((line for line in monitor.stdout if "waits" not in line), "")
            monitor.send_signal(signal.SIGTERM)
        assert "would create host eu-replica1 in eu: eu has fewer replicas than min = 1" in line
        assert monitor.returncode == 0
        assert LocalCluster(cluster.path).node_ids == ("n1",)
