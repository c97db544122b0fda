"""The commands at the top of cluster.example.toml work when pasted into a shell."""

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.servers import example_config


@pytest.mark.cluster
@pytest.mark.full
def test_the_commands_of_the_example_work_without_a_terminal(tmp_path: Path) -> None:
    file = example_config(tmp_path).rename(tmp_path / "cluster.example.toml")
    introduction = file.read_text().partition("[cluster]")[0]
    lines = re.findall(r"(?m)^# {5}(.*)|`(kill .*)`", introduction)
    command = "bash", "-e", "-c", "\n".join([*map("".join, lines), "wait"])
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    with subprocess.Popen(
        command,
        cwd=tmp_path,
        env=os.environ | {"PATH": path},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as shell:
        try:
            output, _ = shell.communicate(timeout=120)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    assert shell.returncode == 0
    assert "the cluster is open\n" in output
    assert "user:alice" in output
