"""All scenarios on MongoDB with two shards, with Python and JavaScript on one collection."""

from collections.abc import Iterator

import pytest

from namestore.localcluster import LocalCluster
from tests.contrib.documents.scenarios import FAULTS, Programs, World, world
from tests.contrib.documents.stores import MongoDocuments
from tests.support.mongodb import ShardedCluster

pytestmark = [pytest.mark.full, pytest.mark.cluster]


@pytest.fixture(scope="module")
def here(
    both_languages: Programs, sharded_mongodb: ShardedCluster, one_node: LocalCluster
) -> Iterator[World]:
    with world(MongoDocuments(sharded_mongodb), one_node, both_languages) as made:
        yield made


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("language", ("python", "javascript"))
def test_no_name_has_two_documents_and_one_sweep_repairs_the_registry(
    here: World, language: str, fault: str
) -> None:
    here.run(here.scenarios(language, fault, FAULTS[fault]))


def test_both_languages_take_their_steps_in_random_order(here: World) -> None:
    for seed in range(3):
        here.interleave(seed, steps=200)
