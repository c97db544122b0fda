"""The layers work on the oldest versions that their extras allow, and refuse older ones."""

from __future__ import annotations

import os
import sys
import tomllib
from pathlib import Path

import pytest

from namestore._versions import OLDEST
from tests.support.programs import run_program, run_python
from tests.support.wheel import ROOT

# For each extra: a release that is too old, and the tests to run on the oldest allowed one.
CASES = {
    "dynamodb": ("1.27.1", "tests/documents/test_stores.py", "every_kind_of_key_in_dynamodb"),
    "mongodb": ("4.8.0", "tests/documents/test_stores.py", "key_in_mongodb or with_asyncio"),
    "sqlalchemy": (
        "2.0.40",
        "tests/applications/test_sqlalchemy.py",
        "(through_its_life or any_spelling) and not mariadb and not mysql",
    ),
}


def environment_with(folder: Path, extra: str, version: str, *options: str) -> dict[str, str]:
    """Installs a version of an extra's package, to be found before the one of this environment."""
    pip = sys.executable, "-m", "pip", "install", "--no-compile", "--target", folder
    result = run_program(*pip, *options, f"{OLDEST[extra][0]}=={version}", timeout=250)
    assert result.returncode == 0, result.stderr
    return os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (folder, ROOT)))}


@pytest.mark.parametrize("extra", OLDEST)
def test_an_extra_has_the_bound_that_its_layer_enforces(extra: str) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    (required,) = project["optional-dependencies"][extra]
    assert required.partition(",")[0] == ">=".join(OLDEST[extra]).lower()


@pytest.mark.full
@pytest.mark.parametrize("extra", OLDEST)
def test_a_layer_works_on_its_oldest_version(extra: str, tmp_path: Path) -> None:
    environment = environment_with(tmp_path / "packages", extra, OLDEST[extra][1])
    _, file, tests = CASES[extra]
    # Old releases use what newer Pythons deprecate.
    options = "-W", "ignore::DeprecationWarning", f"--basetemp={tmp_path / 'run'}", "-k", tests
    command = sys.executable, "-m", "pytest", file, *options
    result = run_program(*command, cwd=ROOT, env=environment, timeout=250)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.full
@pytest.mark.parametrize("extra", OLDEST)
def test_an_older_version_is_refused_in_plain_words(extra: str, tmp_path: Path) -> None:
    (package, oldest), older = OLDEST[extra], CASES[extra][0]
    environment = environment_with(tmp_path, extra, older, "--no-deps")
    result = run_python(f"import namestore.contrib.{extra}", env=environment)
    assert f"needs {package} {oldest} or newer, but {older} is installed" in result.stderr
