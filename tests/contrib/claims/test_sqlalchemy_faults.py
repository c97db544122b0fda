"""SQLAlchemy under the faults of `scenarios.py`, with real databases and a real cluster."""

from collections.abc import Iterator

import pytest

from tests.contrib.claims import sqlalchemy_users as users
from tests.contrib.claims.databases import VENDORS, Databases
from tests.contrib.claims.scenarios import SCENARIOS, Patch, Scenario, World, world

pytestmark = [pytest.mark.cluster, pytest.mark.full]


@pytest.fixture(scope="module", params=VENDORS)
def instances(
    request: pytest.FixtureRequest, databases: Databases, endpoints: str
) -> Iterator[World]:
    with world(users.Users, databases, request.param, endpoints) as made:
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
    databases: Databases,
    endpoints: str,
    patch: Patch,
    change: str,
    fault: str,
    step: str,
) -> None:
    with world(users.Users, databases, "postgresql", endpoints, patch) as broken:
        with pytest.raises(AssertionError, match="two rows have one name"):
            broken.run(Scenario(change, fault, step))
