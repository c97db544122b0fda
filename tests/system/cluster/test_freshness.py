"""Stale reads in three regions, with real nodes."""

from pathlib import Path

import pytest

from namestore import errors
from namestore.localcluster import LocalCluster
from namestore.localcluster._regions import Regions
from tests.support.cluster import SERVE_SECONDS, logs_of_failures
from tests.support.eventually import eventually

pytestmark = pytest.mark.cluster


@pytest.mark.full
def test_a_distant_node_keeps_the_bounds_of_stale_reads(tmp_path: Path) -> None:
    """The clients reach the nodes directly, so a write's answer overtakes its replication."""
    cluster = LocalCluster.create(tmp_path / "cluster", regions=["us", "eu", "ap"], base_port=0)
    with Regions(cluster) as regions, cluster, logs_of_failures(cluster):
        cluster.bring_up(SERVE_SECONDS)
        with cluster.connect(timeout=SERVE_SECONDS) as near, cluster.connect("n3") as far:
            near.cluster.transfer_leadership("n1", timeout=SERVE_SECONDS)
            for number in range(3):
                name = f"user:{number}"
                revision = near.register(name).revision
                assert far.contains(name, stale=True, min_revision=revision, timeout=SERVE_SECONDS)

            regions.cut_off("ap")
            eventually(lambda: "replication delay" in str(far.cluster.status()), "n3 warns")
            assert far.contains("user:2", stale=True)
            with pytest.raises(errors.Unavailable):
                far.contains("user:2", stale=True, max_staleness=2, timeout=1)
            regions.heal()
            assert far.contains("user:2", stale=True, max_staleness=2, timeout=SERVE_SECONDS)
