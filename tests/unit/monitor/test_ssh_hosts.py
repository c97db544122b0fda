"""deploy/ssh/hosts.py, with folders as machines. tests/cluster has real sshd and systemd."""

from __future__ import annotations

import runpy
from pathlib import Path
from typing import Any

import pytest

from namestore.certificates import make_authority
from namestore.errors import NamestoreError

HOOK = Path(__file__).parents[3] / "deploy/ssh/hosts.py"
MEMBERS = [{"id": "n1", "region": "", "raft": "h:1", "grpc": "h:2"}]
UNITS = "etc/systemd/system/multi-user.target.wants"
# They stand in for programs. `ssh` moves the paths of a script into the folder of its machine.
PROGRAMS = {
    "ssh": """
        export MACHINE="${0%/*}/$4" PATH="${0%/*}:$PATH"
        cd "$MACHINE" && eval "$(printf %s "$5" | sed -E "s,/(etc|var|run)/,$MACHINE&,g")"
    """,
    "systemctl": f'[ "$1" != enable ] || touch "$MACHINE/{UNITS}/$3.service"',
    "runuser": 'env > "$MACHINE/environment"',
    "chown": "",
}


@pytest.fixture
def machines(tmp_path: Path) -> Any:
    """The spare machines a and b."""
    for name, script in PROGRAMS.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    settings = f'files = "files"\nauthority = "authority"\nssh = ["{tmp_path}/ssh"]\n'
    for host in "ab":
        settings += f'[[machines]]\nhost = "{host}"\n'
        for folder in (UNITS, "run", "var/lib/namestore"):
            (tmp_path / host / folder).mkdir(parents=True)
    make_authority(tmp_path / "authority")
    (tmp_path / "files").mkdir()
    (tmp_path / "files/cluster.toml").write_text('[cluster]\nname = "c"\n')
    (tmp_path / "hosts.toml").write_text(settings)
    return runpy.run_path(str(HOOK))["Machines"](tmp_path / "hosts.toml")


def test_no_shell_interprets_the_environment_of_a_node(machines: Any, tmp_path: Path) -> None:
    secret = "SECRET=sv=1&sig=a$b; `false` c="
    text = f"; a comment\n# A=b\n\n ONE = 'a b' \nTWO=\"a b\"\n{secret}"
    (tmp_path / "files/environment").write_text(text)
    machines.create("n2-gen2", "", MEMBERS)
    assert {secret, "ONE=a b", "TWO=a b"} <= {*(tmp_path / "a/environment").read_text().split("\n")}


def test_a_machine_that_cannot_enable_the_unit_is_skipped(machines: Any, tmp_path: Path) -> None:
    (tmp_path / "a" / UNITS).rmdir()
    assert machines.create("n2-gen2", "", MEMBERS)["raft"] == "b:7201"
    assert not (tmp_path / "a/etc/namestore/tls/node.key").exists()


def test_list_fails_if_no_machine_answers(machines: Any, tmp_path: Path) -> None:
    """An alert then reports a revoked SSH key before a voter dies."""
    (tmp_path / "a").rename(tmp_path / "a.off")
    assert machines.hosts() == []
    (tmp_path / "b").rename(tmp_path / "b.off")
    with pytest.raises(NamestoreError, match="no machine"):
        machines.hosts()
