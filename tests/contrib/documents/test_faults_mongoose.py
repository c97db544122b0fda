"""The scenarios through the plugin for Mongoose, while Python acts on the same collection."""

from collections.abc import Iterator

import pytest

from namestore.localcluster import LocalCluster
from tests.contrib.documents.scenarios import FAULTS, PYTHON, Programs, World, world
from tests.contrib.documents.stores import MongoDocuments
from tests.support.mongodb import ReplicaSet

pytestmark = [pytest.mark.full, pytest.mark.cluster]


@pytest.fixture(scope="module")
def here(both_languages: Programs, mongodb: ReplicaSet, one_node: LocalCluster) -> Iterator[World]:
    programs = {**PYTHON, "mongoose": [*both_languages["javascript"], "mongoose"]}
    with world(MongoDocuments(mongodb), one_node, programs) as made:
        yield made


@pytest.mark.parametrize("fault", ("kill", "pause", "expire", "lose", "delay"))
def test_no_name_has_two_documents_and_one_sweep_repairs_the_registry(
    here: World, fault: str
) -> None:
    pairs = [pair for pair in FAULTS[fault] if pair[0] != "sweep"]  # the plugin adds nothing to it
    here.run(here.scenarios("mongoose", fault, pairs))
