"""The contract tests on CockroachDB and through PgBouncer, and more on PostgreSQL.

Each runs in a process of its own, so that one server is started for all of its tests.
"""

from __future__ import annotations

import os
import random
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.drawn import DRAWN
from tests.support.postgres import PROGRAMS_VARIABLE
from tests.support.programs import run_program

pytestmark = [pytest.mark.cluster, pytest.mark.slow, pytest.mark.timeout(900)]

ROOT = Path(__file__).resolve().parents[2]
NEWEST_VARIABLE = "NEWEST_POSTGRES_BIN"


def run(needed: str, *arguments: object) -> str:
    if shutil.which(needed, path=os.pathsep.join([*os.get_exec_path(), "/usr/sbin"])) is None:
        pytest.skip(f"{needed} is not installed; .ci/run shows how to install it")
    result = run_program(sys.executable, "-m", *arguments, cwd=ROOT, timeout=850)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.full
@pytest.mark.parametrize(
    ("server", "files"),
    (("cockroach", "claims export http one_name_for_each watch"), ("pgbouncer", "claims export")),
)
def test_the_contract_holds(server: str, files: str, tmp_path: Path) -> None:
    """These files use every statement. The others would take minutes, and test the server."""
    paths = [f"tests/contract/test_{each}.py" for each in files.split()]
    options = "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/run", f"--engine={server}"
    assert " passed" in run(server, "pytest", *options, *paths)


@pytest.mark.full
def test_all_of_this_holds_on_the_newest_postgresql(tmp_path: Path) -> None:
    programs = os.environ.get(NEWEST_VARIABLE, "")
    if not Path(programs, "initdb").exists():
        pytest.skip(f"set {NEWEST_VARIABLE} to the programs of PostgreSQL, as .ci/run does")
    paths = "tests/database", "tests/contract/test_claims.py", "tests/contract/test_export.py"
    paths += tuple(f"tests/protect/test_{each}.py" for each in ("statements", "rights"))
    paths += ("tests/protect/test_faults.py::test_the_second_agent_takes_over",)
    options = "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}/run", f"--ignore={__file__}"
    command = sys.executable, "-m", "pytest", *options, "--full", *paths
    environment = os.environ | {PROGRAMS_VARIABLE: programs}
    result = run_program(*command, cwd=ROOT, timeout=850, env=environment)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.full
def test_races_under_every_fault_find_nothing(postgres: object, tmp_path: Path) -> None:
    """A short form of `make torture DATABASE=postgres`, with a new seed each time."""
    del postgres  # skips the test if PostgreSQL is not installed
    seed = random.randrange(10**9)
    DRAWN.append(f"torture on a database: seed {seed}")
    options = "postgres", "--minutes", 0, "--seed", seed
    assert "no violation" in run("sh", "tests.torture.database", *options)
