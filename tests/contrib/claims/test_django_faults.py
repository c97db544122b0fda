"""Django under the faults of `scenarios.py`, with real databases and a real cluster."""

from collections.abc import Iterator

import pytest

from tests.contrib.claims.databases import VENDORS, Databases
from tests.contrib.claims.django_users import Users
from tests.contrib.claims.scenarios import SCENARIOS, Scenario, World, world

pytestmark = [pytest.mark.cluster, pytest.mark.full]


@pytest.fixture(scope="module", params=VENDORS)
def instances(
    request: pytest.FixtureRequest, databases: Databases, endpoints: str
) -> Iterator[World]:
    with world(Users, databases, request.param, endpoints) as made:
        yield made


@pytest.mark.parametrize("scenario", SCENARIOS, ids=str)
def test_no_name_has_two_rows_and_one_sweep_repairs_the_registry(
    instances: World, scenario: Scenario
) -> None:
    instances.run(scenario)
