"""Requests that are generated from /openapi.json, both valid and invalid, against a real node."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.served_node import served_node

CONFIG = Path(__file__).resolve().parents[2] / "schemathesis.toml"


@pytest.mark.full
@pytest.mark.timeout(900)  # it sends about 3,000 requests
def test_schemathesis_finds_no_disagreement_with_the_document(tmp_path: Path) -> None:
    pytest.importorskip("schemathesis")
    command = [str(Path(sys.executable).with_name("schemathesis")), "--config-file", str(CONFIG)]
    options = ["--phases=coverage,fuzzing", "--max-examples=10", "--seed=1"]
    options += ["--suppress-health-check=too_slow"]
    env = {**os.environ, "PYTHONPATH": str(CONFIG.parents[1])}  # for the hooks
    with served_node(tmp_path / "data") as node:
        command += ["run", f"{node.http}/openapi.json", *options]
        ran = subprocess.run(
            command, cwd=tmp_path, env=env, capture_output=True, text=True, check=False
        )
    assert ran.returncode == 0, ran.stdout + ran.stderr
