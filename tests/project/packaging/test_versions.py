"""The layers work on the oldest versions that their extras allow, and refuse older ones."""

import os
import sys
import tomllib
from importlib import import_module
from pathlib import Path
from runpy import run_path

import pytest

from namestore._platform.versions import OLDEST
from namestore.errors import NotInstalled
from tests.support.programs import run_program
from tests.support.wheel import ROOT

# One test for each extra, which uses most of what the layer needs from its package.
TESTS = (
    "tests/contrib/documents/test_stores.py::test_the_owner_is_the_key_as_it_is_stored",
    (
        "tests/contrib/claims/test_sqlalchemy.py::test_the_registry_follows_a_row_through_its_life"
        "[postgresql]"
    ),
)
# For each extra: the attribute with its package's version, and a release that is too old.
TOO_OLD = {
    "mongodb": ("pymongo.version", "4.8.0"),
    "sqlalchemy": ("sqlalchemy.__version__", "2.0.40"),
}


@pytest.mark.parametrize("extra", OLDEST)
def test_an_extra_has_the_bound_that_its_layer_enforces(extra: str) -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    (required,) = project["optional-dependencies"][extra]
    assert required.partition(",")[0] == ">=".join(OLDEST[extra]).lower()


@pytest.mark.full
def test_the_layers_work_on_their_oldest_versions(tmp_path: Path) -> None:
    folder = tmp_path / "packages"
    pip = sys.executable, "-m", "pip", "install", "--no-compile", "--no-deps", "--target", folder
    oldest = map("==".join, OLDEST.values())
    result = run_program(*pip, *oldest, timeout=250)
    assert result.returncode == 0, result.stderr

    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (folder, ROOT)))}
    # Old releases use what newer Pythons deprecate.
    options = "--full", "-W", "ignore::DeprecationWarning", f"--basetemp={tmp_path / 'run'}"
    command = sys.executable, "-m", "pytest", *TESTS, *options
    result = run_program(*command, cwd=ROOT, env=environment, timeout=250)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("extra", OLDEST)
def test_an_older_version_is_refused_in_plain_words(
    extra: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    (package, oldest), (attribute, older) = OLDEST[extra], TOO_OLD[extra]
    layer = import_module(f"namestore.contrib.{extra}")
    monkeypatch.setattr(attribute, older)
    with pytest.raises(NotInstalled, match=f"needs {package} {oldest} or newer, but {older} is"):
        run_path(str(layer.__file__))
