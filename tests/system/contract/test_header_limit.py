"""Both ports accept 16 KiB of headers, and never more. A token that lists groups is that large."""

import socket

import grpc
import pytest

from namestore.api.addresses import split_address
from namestore.v1.registry_pb2 import CheckRequest
from namestore.v1.registry_pb2_grpc import NameRegistryStub
from tests.support.served_node import PATIENCE_SECONDS, served_node

pytestmark = pytest.mark.full

LIMIT = 16 * 1024


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory):
    with served_node(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.mark.parametrize(
    ("size", "code"),
    ((LIMIT - 1000, grpc.StatusCode.OK), (LIMIT, grpc.StatusCode.RESOURCE_EXHAUSTED)),
)
def test_grpc_treats_all_calls_of_one_size_alike(node, size: int, code: grpc.StatusCode) -> None:
    """gRPC's own headers take several hundred bytes."""
    with grpc.insecure_channel(node.endpoint) as channel:
        check = NameRegistryStub(channel).Check.future
        options = {"timeout": PATIENCE_SECONDS, "metadata": [("groups", "g" * size)]}
        codes = {check(CheckRequest(names=["user:ann"]), **options).code() for _ in range(20)}
    assert codes == {code}


@pytest.mark.parametrize(("size", "statuses"), ((LIMIT, {200}), (LIMIT + 1, {400, 431})))
def test_http_has_the_same_limit(node, size: int, statuses: set[int]) -> None:
    """The status is 400 if the headers arrive in parts."""
    address = node.http.removeprefix("http://")
    head = f"GET /livez?a HTTP/1.1\r\nHost: {address}\r\nGroups: ".ljust(size - 4, "g")
    with socket.create_connection(split_address(address), PATIENCE_SECONDS) as connection:
        connection.sendall(f"{head}\r\n\r\n".encode())
        assert int(connection.recv(100).split()[1]) in statuses
