"""A short form of `make torture`, with a new seed each time."""

import random
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.drawn import NoteDrawn
from tests.support.eventually import eventually

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.full]

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture(autouse=True)
def _needs_namespaces() -> None:
    command = [
        sys.executable,
        "-c",
        "from tests.system.torture import world; print(world.obstacle())",
    ]
    obstacle = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    if obstacle.strip():
        pytest.skip(f"this machine has no namespaces for the nodes: {obstacle}")


def _start(directory: Path, minutes: float, seed: int) -> subprocess.Popen[str]:
    options = ["--directory", str(directory), "--minutes", str(minutes), "--seed", str(seed)]
    command = [sys.executable, "-m", "tests.system.torture", *options]
    return subprocess.Popen(command, cwd=ROOT, stdout=-1, stderr=subprocess.STDOUT, text=True)


def test_a_new_seed_finds_nothing(tmp_path: Path, note_drawn: NoteDrawn) -> None:
    """Under random faults, the history of all callers is linearizable."""
    seed = random.randrange(10**9)
    note_drawn(f"torture: seed {seed}")
    run = _start(tmp_path, 0.35, seed)
    output, _ = run.communicate()
    assert run.returncode == 0, output
    assert "no violation" in output
    assert list(tmp_path.iterdir()) == []


def test_an_interrupted_run_leaves_nothing(tmp_path: Path) -> None:
    run = _start(tmp_path, 5, 1)
    try:
        eventually(lambda: any(tmp_path.glob("*/diary")), "faults", timeout=90)
        assert str(tmp_path) not in Path("/proc/mounts").read_text()
        run.send_signal(signal.SIGTERM)
        output, _ = run.communicate(timeout=60)
    finally:
        run.kill()
        run.communicate()
    assert run.returncode == 130, output
    assert list(tmp_path.iterdir()) == []
