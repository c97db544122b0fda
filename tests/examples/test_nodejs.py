"""The example for Node.js registers names, and tells errors apart."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.programs import run_program
from tests.support.served_node import served_node

ROOT = Path(__file__).resolve().parents[2]

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not (shutil.which("node") and shutil.which("npm")), reason="needs Node.js and npm"
    ),
]


def test_nodejs_registers_names(tmp_path: Path) -> None:
    """A refusal is an answer, an invalid name an error, and a lost connection leaves it open."""
    example = tmp_path / "examples" / "nodejs"
    modules = shutil.ignore_patterns("node_modules", "package-lock.json")
    shutil.copytree(ROOT / "examples" / "nodejs", example, ignore=modules)
    shutil.copytree(ROOT / "protos", tmp_path / "protos")
    install = ["npm", "install", "--no-audit", "--no-fund"]
    subprocess.run(install, cwd=example, check=True, timeout=200, capture_output=True)

    def register(endpoint: str, name: str, owner: str) -> str:
        return run_program("node", "register.js", endpoint, name, owner, cwd=example).stdout

    with served_node(tmp_path / "node") as node:
        assert register(node.endpoint, "user:alice", "ann") == "granted user:alice\n"
        assert register(node.endpoint, "user:alice", "bob") == "refused: TAKEN\n"
        assert register(node.endpoint, "alice", "bob").startswith("INVALID_NAME: ")
    assert register(node.endpoint, "user:carol", "ann").startswith("unknown (no reason): ")
