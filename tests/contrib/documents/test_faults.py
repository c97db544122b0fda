"""The quick part of the scenarios: Python alone, on a replica set with one member."""

import pytest

from namestore.localcluster import LocalCluster
from tests.contrib.documents.scenarios import PYTHON, world
from tests.contrib.documents.stores import MongoDocuments
from tests.support.mongodb import ReplicaSet

pytestmark = [pytest.mark.cluster, pytest.mark.full]


def test_a_rename_survives_a_kill_and_a_pause_at_each_step(
    mongodb: ReplicaSet, one_node: LocalCluster
) -> None:
    with world(MongoDocuments(mongodb), one_node, PYTHON) as here:
        kills = here.scenarios("python", "kill", [("rename", "rename")])
        here.run(kills + here.scenarios("python", "pause", [("rename", "sweep")]))
