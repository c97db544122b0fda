"""The authentication backend. A process has only one user model, so its tests run in another."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.support.programs import run_program


@pytest.mark.slow
def test_any_spelling_of_the_present_name_logs_in() -> None:
    project = "tests.applications.log_ins"
    command = "-m", "django", "test", f"{project}.cases", f"--settings={project}.settings"
    result = run_program(sys.executable, *command, cwd=Path(__file__).parents[2])
    assert (result.returncode, "Ran 7 tests" in result.stderr) == (0, True), result.stderr
