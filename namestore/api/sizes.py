"""Refuses requests that are too large. The client does so before it sends them.

gRPC drops a message that is too large before the node sees it, with a status that a proxy could
send, too. A client would have to retry such a call, and report its outcome as unknown.
"""

from google.protobuf.message import Message

from namestore.api.limits import OTHER_OWNERS_MAX, REQUEST_BYTES_MAX, SCOPES_MAX
from namestore.errors import InvalidRequest
from namestore.v1.registry_pb2 import EraseRequest

_IN_PARTS = "erase in several calls, each with the same first owner"


def check_request_size(request: Message) -> None:
    """Raises `InvalidRequest` if a request has more bytes than a node reads."""
    size = request.ByteSize()
    if size > REQUEST_BYTES_MAX:
        raise InvalidRequest(
            f"the request has {size:,} bytes, but can have at most {REQUEST_BYTES_MAX:,}; give "
            "fewer or shorter values in each call"
        )


def check_erasure_size(request: EraseRequest) -> None:
    """Raises `InvalidRequest` if one of an erasure's lists is too long.

    An erasure within these limits also fits into a request over gRPC, even with the longest owners.
    """
    lists = (
        ("other_owners", OTHER_OWNERS_MAX, "further owners", _IN_PARTS),
        ("scopes", SCOPES_MAX, "scopes", _IN_PARTS),
        ("keep", SCOPES_MAX, "entries in keep", "erase fewer owners or namespaces in each call"),
    )
    for field, most, entries, advice in lists:
        count = len(getattr(request, field))
        if count > most:
            raise InvalidRequest(
                f"the erasure has {count:,} {entries}, but can have at most {most:,}; {advice}",
                field=field,
            )
