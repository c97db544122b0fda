"""A move loses no row that the caller has not given up, however it depends on the original."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from tests.applications.databases import VENDORS, Databases
from tests.support.programs import run_program


@pytest.mark.full
@pytest.mark.slow
@pytest.mark.parametrize("vendor", VENDORS)
def test_a_move_loses_no_kind_of_dependent_row(databases: Databases, vendor: str) -> None:
    ran = run_program(
        *(sys.executable, "-m", "tests.applications.shops_site"),
        *(databases.new(vendor), databases.new(vendor)),
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])},
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
