"""Requests are decoded only if they have a reasonable number of fields."""

import pytest

from namestore.errors import InvalidRequest
from namestore.server.rpc.decoding import decode_request
from namestore.server.service.session import WINDOW_NAMES
from namestore.v1 import registry_pb2 as pb
from namestore.v1 import session_pb2

_UNKNOWN = b"\xf8\x7f\x00"


def _with_items(data: bytes, count: int) -> bytes:
    request = session_pb2.SessionRequest()
    for _ in range(count):
        request.items.add().MergeFromString(data)
    return request.SerializeToString()


@pytest.mark.parametrize(
    "data",
    (
        _with_items(b"", 1) * 100_000,
        _UNKNOWN * 100_000,
        _with_items(_UNKNOWN * 100, 1000),
        session_pb2.SessionRequest(lookups={"ids": [1] * 1_000_000}).SerializeToString(),
    ),
    ids=("empty messages", "unknown fields", "nested fields", "packed numbers"),
)
async def test_too_many_fields_are_refused(data: bytes) -> None:
    with pytest.raises(InvalidRequest, match="more than 65536 fields"):
        await decode_request(session_pb2.SessionRequest, data)


@pytest.mark.parametrize("end", (b"\x0a\x7f", b"\x08" + b"\xff" * 20, b"\x80"))
async def test_a_large_malformed_request_is_refused(end: bytes) -> None:
    start = session_pb2.SessionRequest(traceparent="a" * 200_000).SerializeToString()
    with pytest.raises(InvalidRequest, match="cannot be decoded"):
        await decode_request(session_pb2.SessionRequest, start + end)


async def test_the_largest_valid_request_is_decoded() -> None:
    texts = {"name": "user:a", "owner": "o", "new_owner": "n"}
    call = pb.UpdateRequest(request_id=b"r", payload=b"p" * 300, create_revision=1, **texts)
    item = session_pb2.SessionRequest.Item(id=2**63, timeout_ms=5000, update=call)
    request = session_pb2.SessionRequest(items=[item] * WINDOW_NAMES)
    assert await decode_request(session_pb2.SessionRequest, request.SerializeToString()) == request
