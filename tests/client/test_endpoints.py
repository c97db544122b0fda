"""Endpoints: how they are written, and which one is picked."""

from typing import Any

import pytest

from namestore.client.transport.endpoints import Endpoints, parse_endpoints
from namestore.errors import ConfigError
from namestore.v1.cluster_pb2 import StatusResponse
from tests.support.scripted_nodes import FirstOf


def status(node_id: str, leader_id: str, cluster_id: str = "c1", **fields: Any) -> StatusResponse:
    return StatusResponse(
        node_id=node_id, leader_id=leader_id, cluster_name="test", cluster_id=cluster_id, **fields
    )


def three() -> Endpoints:
    return Endpoints(("a:1", "b:1", "c:1"), FirstOf())


def test_parse_endpoints_takes_text_or_sequence() -> None:
    """Commas, spaces, repetitions and brackets are understood."""
    assert parse_endpoints(" a:1, b:2,a:1,") == ("a:1", "b:2")
    assert parse_endpoints(["[::1]:7101", "host:65535"]) == ("[::1]:7101", "host:65535")


@pytest.mark.parametrize(
    ("endpoints", "says"),
    (
        (None, "endpoints is None; give host:port"),
        (b"a:1", "endpoints is b'a:1'; give host:port"),
        ([1], "endpoints is [1]; give host:port"),
        ("", "endpoints is empty"),
        ([], "endpoints is empty"),
        (" , ", "endpoints is empty"),
        ("localhost", "has no port; write host:port, such as localhost:7101"),
        (":7101", "has no host"),
        ("a:0", "use 1 to 65535"),
        ("a:65536", "use 1 to 65535"),
        ("a:http", "use 1 to 65535"),
        ("http://a:7101", "looks like a URL"),
        ("::1:7101", "put an IPv6 address in brackets"),
        ("[::1]", "has no port"),
    ),
)
def test_parse_endpoints_explains_invalid_endpoints(endpoints: Any, says: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_endpoints(endpoints)
    assert says in caught.value.message


def test_a_failed_endpoint_is_probed_again_after_ever_longer_waits() -> None:
    """Simultaneous failures count once."""
    endpoints = three()
    for number in range(100):
        endpoints.note_failure("a:1", number / 1000)
    assert endpoints.begin_probes(0.9) == ["b:1", "c:1"]
    assert endpoints.wants_probes(1.0)
    assert "a:1" in endpoints.begin_probes(1.0)
    endpoints.note_failure("a:1", 1)
    assert "a:1" not in endpoints.begin_probes(2.5)
    assert "a:1" in endpoints.begin_probes(3.0)


def test_pick_always_finds_one() -> None:
    """If all endpoints have failed, it picks the one that failed longest ago."""
    endpoints = three()
    for now, address in enumerate(("b:1", "a:1", "c:1")):
        endpoints.note_failure(address, now)
    assert endpoints.pick(0.5, {"a:1", "b:1", "c:1"}) == "b:1"


def test_pick_prefers_the_leader_by_its_node_id() -> None:
    endpoints = three()
    seen = status("n1", "n2")
    seen.leader_grpc_address = "10.0.0.2:1"
    endpoints.note_status("a:1", seen)
    assert endpoints.pick(0, leader=True) == "a:1"
    endpoints.note_status("b:1", status("n2", "n2"))
    assert endpoints.pick(0, leader=True) == "b:1"
    endpoints.note_failure("b:1", 0)
    assert endpoints.pick(0, leader=True) == "a:1"


def test_a_restored_cluster_and_the_old_one_are_not_used_together() -> None:
    """They have the same name, and each would grant names that the other has granted."""
    endpoints = three()
    endpoints.note_status("a:1", status("n1", "n1", "new"))
    # A node that answers no calls does no harm, but may begin to.
    endpoints.note_status("b:1", status("n2", "", "old", not_serving=True), ["a:1"])
    assert endpoints.pick(0) == "a:1"
    assert "b:1" in endpoints.begin_probes(0)
    with pytest.raises(ConfigError, match="could grant the same name"):
        endpoints.note_status("b:1", status("n2", "n2", "old"), ["a:1"])
    with pytest.raises(ConfigError):
        endpoints.pick(1)
    assert endpoints.begin_probes(1) == ["a:1", "b:1", "c:1"]
    endpoints.note_status("b:1", status("n2", "n1", "new"), ["a:1"])
    assert endpoints.pick(1, leader=True) == "a:1"


def test_a_restored_cluster_can_replace_the_old_one() -> None:
    """A client accepts the restored cluster once its connections to the old nodes have ended."""
    endpoints = three()
    for address, node_id in (("a:1", "n1"), ("b:1", "n2")):
        endpoints.note_status(address, status(node_id, "n2", "old"), ["a:1", "b:1"])
    endpoints.note_status("a:1", status("n1", "n1", "new"), ["a:1"])
    assert endpoints.pick(0) == "a:1"
