"""CI fails if a test is skipped for lack of a program or package."""

import os
import sys
from pathlib import Path

import pytest

from tests.support.programs import run_program

TESTS = """
import pytest

def test_program(): pytest.skip("helm is not installed")

@pytest.mark.skipif(True, reason="needs npm")
def test_marked(): pass

def test_same_program(): pytest.skip("helm is not installed")

def test_machine(): pytest.skip("this machine has no IPv6")

@pytest.mark.xfail
def test_expected(): assert False
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("setting", "summary"),
    (("", "5 skipped, 1 xfailed in"), ("1", "2 failed, 1 skipped, 1 xfailed, 2 errors in")),
)
@pytest.mark.full
def test_skips_fail_only_on_request(tmp_path: Path, setting: str, summary: str) -> None:
    (tmp_path / "pytest.ini").touch()
    (tmp_path / "test_programs.py").write_text(TESTS)
    (tmp_path / "test_package.py").write_text('import pytest\npytest.importorskip("missing")\n')
    environment = {**os.environ, "FAIL_ON_SKIP": setting, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    options = ("-p", "tests.support.skips", "--continue-on-collection-errors", tmp_path)
    root = Path(__file__).parents[2]
    ran = run_program(sys.executable, "-m", "pytest", *options, cwd=root, env=environment)
    assert summary in ran.stdout
    if not setting:
        assert [line for line in ran.stdout.splitlines() if "helm" in line] == [
            "    2  helm is not installed"
        ]
