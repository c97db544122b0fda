"""Nodes that see each other at different addresses, as behind address translation."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from namestore import NameStore
from tests.support.cluster import SERVE_SECONDS, running_cluster, set_addresses
from tests.support.proxy import Proxy

pytestmark = pytest.mark.cluster


@pytest.mark.full
def test_nodes_find_each_other_by_configured_or_announced_addresses(tmp_path: Path) -> None:
    """A node uses the addresses in its own file while they work, and otherwise those that its peers
    announce."""
    with ExitStack() as stack, running_cluster(tmp_path, start=False) as cluster:
        proxies = []
        for source in cluster.node_ids:
            addresses = {}
            for node in cluster.config.nodes:
                if node.id != source:
                    pair = [stack.enter_context(Proxy(each)) for each in (node.grpc, node.raft)]
                    addresses[node.id] = pair[0].address, pair[1].address
                    proxies.append(pair[1])
            set_addresses(cluster, source, addresses)
        cluster.start()
        cluster.wait_until_serving(timeout=SERVE_SECONDS)
        with NameStore(cluster.endpoints, timeout=SERVE_SECONDS) as store:
            assert store.register("user:alice")
            assert any(proxy.passed_bytes for proxy in proxies)
            for proxy in proxies:
                proxy.cut()
            assert store.register("user:bob")
            cluster.wait_until_serving(timeout=SERVE_SECONDS)
