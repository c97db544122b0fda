"""CI runs the long files that fit into its limit, and names the others."""

import os
import sys
import time
from pathlib import Path

import pytest

from tests.support.programs import run_program
from tests.support.wheel import ROOT

TESTS = """
import pytest

def test_short(): pass

@pytest.mark.timeout(7200)
def test_long(): assert False
"""


@pytest.mark.slow
@pytest.mark.full
def test_a_test_starts_only_if_its_timeout_fits(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\ntimeout = 300\n")
    (tmp_path / "test_two.py").write_text(TESTS)
    settings = {"FAIL_ON_SKIP": "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(ROOT)}
    plugins = "-p", "pytest_timeout", "-p", "tests.support.skips", "-p", "tests.support.time_limit"
    command = sys.executable, "-m", "pytest", *plugins, f"--end-by={time.time() + 3600}"
    ran = run_program(*command, "test_two.py", cwd=tmp_path, env=os.environ | settings)
    assert "1 passed, 1 skipped in" in ran.stdout
    assert "NOT RUN: test_two.py" in ran.stdout
