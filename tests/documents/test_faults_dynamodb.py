"""The scenarios on an emulator of DynamoDB, with Python and JavaScript on one collection.

The protocol is the same for each store, and all scenarios run on MongoDB. These show the store's
part: what a sweep finds after each step, and the condition of each write that comes late.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from namestore.localcluster import LocalCluster
from tests.documents.scenarios import FAULTS, WRITES, Programs, World, world
from tests.documents.stores import DynamoDocuments
from tests.support.dynamodb import DynamoDB

pytestmark = [pytest.mark.full, pytest.mark.cluster]


@pytest.fixture(scope="module")
def here(both_languages: Programs, dynamodb: DynamoDB, one_node: LocalCluster) -> Iterator[World]:
    with world(DynamoDocuments(dynamodb), one_node, both_languages) as made:
        yield made


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("language", ("python", "javascript"))
def test_no_name_has_two_documents_and_one_sweep_repairs_the_registry(
    here: World, language: str, fault: str
) -> None:
    scenarios = here.scenarios(language, fault, FAULTS[fault])
    if fault == "kill":
        scenarios = [each for each in scenarios if each.meanwhile == "sweep"]
    if fault == "pause":
        scenarios = [each for each in scenarios if here.step_of(each) in WRITES]
    here.run(scenarios)


def test_both_languages_take_their_steps_in_random_order(here: World) -> None:
    for seed in range(3):
        here.interleave(seed, steps=200)
