"""Builds the wheel of this repository."""

import shutil
import sys
from pathlib import Path

from tests.support.programs import run_program

ROOT = Path(__file__).resolve().parents[2]


def build_wheel(directory: Path, prepare: str = "") -> Path:
    """Builds the wheel from a copy in `directory`, because a build leaves files behind.

    `prepare` is a script for bash that changes the copy first.

    Raises:
        AssertionError: The build failed.
    """
    for name in ("namestore", "protos"):
        shutil.copytree(ROOT / name, directory / name)
    for name in ("pyproject.toml", "setup.py", "MANIFEST.in", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, directory)
    assert run_program("bash", "-ec", prepare, cwd=directory).returncode == 0
    pip = (sys.executable, "-m", "pip", "wheel", "--no-deps")
    built = run_program(*pip, directory, "-w", directory / "dist", timeout=250)
    assert built.returncode == 0, built.stdout + built.stderr
    (wheel,) = (directory / "dist").glob("*.whl")
    return wheel
