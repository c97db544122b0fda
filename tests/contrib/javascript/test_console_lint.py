"""The scripts of the console pass the linter of the npm package."""

import shutil
from pathlib import Path

import pytest

from tests.support.javascript import PACKAGE, packed
from tests.support.programs import run_program
from tests.support.wheel import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.full]

# These scripts are older than the check. Do not add to them.
UNCHECKED = (
    *("api.js", "changes.js", "cluster.js", "databases.js", "dialog.js", "dom.js"),
    *("lookalike.js", "main.js", "names.js", "policies.js", "sign-in.js"),
)


def test_new_scripts_of_the_console_pass_the_linter(tmp_path: Path) -> None:
    packed()  # installs the linter
    # The package's settings apply to the folder `src` beside them.
    shutil.copy(PACKAGE / "biome.json", tmp_path)
    shutil.copytree(ROOT / "namestore/server/console/static", tmp_path / "src")
    scripts = [each for each in tmp_path.glob("src/**/*.js") if each.name not in UNCHECKED]
    assert scripts
    biome = PACKAGE / "node_modules/.bin/biome"
    done = run_program(biome, "check", "--error-on-warnings", *scripts, cwd=tmp_path)
    assert done.returncode == 0, done.stdout + done.stderr
