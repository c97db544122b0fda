"""`cluster open` beside a node of another cluster."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from namestore.client.values.cluster import Closure, NodeRole
from tests.cli.conftest import Run
from tests.support.observed_store import EPOCH, ObservedStore, status_of

NO_DATA = {"revision": 0, "name_count": 0, "closure": Closure(EPOCH, 0, "it has no data")}
REBUILT = {"closure": Closure(EPOCH, 0, "a node was started with --closed")}
RESTORED = {"closure": Closure(EPOCH, 5, "it was restored from a backup")}
OLD_NODE = {"cluster_id": "old", "has_quorum": False}


@pytest.mark.parametrize(
    ("closed", "other", "opens"),
    (
        (NO_DATA, OLD_NODE, False),
        (NO_DATA, {"cluster_id": "old"}, False),
        (REBUILT | {"name_count": 0}, OLD_NODE, False),
        (NO_DATA, OLD_NODE | {"name_count": 0}, True),
        (REBUILT, OLD_NODE, True),
        (RESTORED, OLD_NODE, True),
    ),
)
def test_only_a_cluster_without_data_stays_closed_beside_names(
    run: Run, store: ObservedStore, closed: dict[str, Any], other: dict[str, Any], opens: bool
) -> None:
    store.answers["set_time"] = timedelta
    store.answers["status"] = lambda **_: [
        status_of("n1", NodeRole.CANDIDATE, **other),
        status_of("n2", NodeRole.LEADER, **closed),
    ]
    result = run("cluster", "open")
    assert ("add --yes" in result.stderr) is opens, "it refuses before it asks"
    assert ("127.0.0.1:7101 has 11 names" in result.stderr) is not opens
    assert run("cluster", "set-time", "--yes").exit_code == 0


def test_a_node_that_lags_behind_the_first_day_is_no_other_cluster(
    run: Run, store: ObservedStore
) -> None:
    store.answers["status"] = lambda **_: [
        status_of("n1", NodeRole.LEADER),
        status_of("n2", NodeRole.FOLLOWER, **NO_DATA),
    ]
    assert run("cluster", "open").stdout == "the cluster is already open\n"
