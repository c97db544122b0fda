"""SQLAlchemy under the faults of `scenarios.py`, with real databases and a real cluster."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.applications import sqlalchemy_users as users
from tests.applications.scenarios import SCENARIOS, Patch, Scenario, World, world
from tests.support.postgres import Postgres

pytestmark = pytest.mark.cluster


@pytest.fixture(scope="module")
def instances(
    postgres: Postgres, tmp_path_factory: pytest.TempPathFactory, endpoints: str
) -> Iterator[World]:
    with world(users.Users, postgres, tmp_path_factory.mktemp("users"), endpoints) as made:
        yield made


@pytest.mark.parametrize("scenario", SCENARIOS, ids=str)
def test_no_name_has_two_rows_and_one_sweep_repairs_the_registry(
    instances: World, scenario: Scenario
) -> None:
    instances.run(scenario)


@pytest.mark.parametrize(
    ("patch", "change", "fault", "step"),
    (
        (users.insert_the_id_after_claiming, "sign-up", "pause", "after claim"),
        (users.commit_the_id_without_the_row, "delete", "roll back", ""),
        (users.roll_open_claims_back, "sign-up", "pause", "after write"),
        (users.follow_open_claims, "delete", "pause and kill", "after write"),
        (users.settle_the_claims_of_other_databases, "sign-up", "pause", "after write"),
        (users.delete_the_id_before_settling, "sign-up", "lose settle", ""),
    ),
)
def test_dropping_a_rule_gives_one_name_to_two_rows(
    postgres: Postgres,
    tmp_path: Path,
    endpoints: str,
    patch: Patch,
    change: str,
    fault: str,
    step: str,
) -> None:
    with world(users.Users, postgres, tmp_path, endpoints, patch) as broken:
        with pytest.raises(AssertionError, match="two rows have one name"):
            broken.run(Scenario("postgresql", change, fault, step))
