"""Checks the fields that many requests have, such as names, owners and request ids.

Invariants: all returned values are within the limits of the core. Errors name the field.
"""

import unicodedata
from collections.abc import Sequence
from typing import Any

from namestore.api.limits import (
    BATCH_REQUESTS_MAX,
    IDENTITY,
    LABEL_OR_CLAIM_ID,
    OWNER_BYTES_MAX,
    REQUEST_ID_BYTES_MAX,
)
from namestore.api.names import (
    LOCAL_PART_BYTES_MAX,
    NAME_CHARS_MAX,
    are_plain_names,
    is_plain_name,
    namespace_problem,
    normalized_name,
)
from namestore.api.request_ids import draw_request_id
from namestore.errors import InvalidName, InvalidRequest
from namestore.server.core.commands import PAYLOAD_BYTES_MAX, PERIOD_MS_MAX
from namestore.server.core.keys import namespace_of
from namestore.server.rpc.malformed import refuse_or_raise
from namestore.server.rpc.responses import RefusedByPolicy
from namestore.v1 import registry_pb2 as pb

# A character has at most four bytes in UTF-8.
OWNER_CHARS_MAX = OWNER_BYTES_MAX // 4
_DURATION_SECONDS_MAX = 315_576_000_000
DURATION_NANOS_MAX = 999_999_999
PREFIX_BYTES_MAX = 33 + LOCAL_PART_BYTES_MAX

# The refusals of the malformed names of a request, by position.
Malformed = dict[int, RefusedByPolicy]


def are_short(owner: str, payload: bytes, request_id: bytes) -> bool:
    """Tests cheaply that all values are valid. False: check each."""
    return (
        len(owner) <= OWNER_CHARS_MAX
        and len(payload) <= PAYLOAD_BYTES_MAX
        and len(request_id) <= REQUEST_ID_BYTES_MAX
    )


def typed_names(written: Sequence[str], path: str) -> tuple[Sequence[str], Malformed]:
    """Returns names that visitors have typed in NFC, and the refusals of the malformed ones.

    A malformed name loses its local part. The registry never has such a name, so a read of it finds
    nothing.

    Args:
        written: The names as the caller wrote them.
        path: Path of a name for error messages, with {} for its position.

    Raises:
        InvalidName: A namespace is missing or invalid.
    """
    names = list(written)
    malformed: Malformed = {}
    if are_plain_names(names):
        return names, malformed
    for place, name in enumerate(written):
        try:
            names[place] = checked_name(name, path.format(place))
        except InvalidName as error:
            malformed[place] = refuse_or_raise(error)
            names[place] = f"{namespace_of(name)}:"
    return names, malformed


def checked_name(text: str, field: str) -> str:
    """Returns a name in NFC. Raises `InvalidName`."""
    try:
        return normalized_name(text)
    except InvalidName as error:
        where = "" if field == "name" else f"{field}: "
        raise InvalidName(where + error.message, **{**error.metadata, "field": field}) from None


def checked_namespace(text: str, field: str) -> str:
    """Returns a valid namespace. Raises `InvalidRequest`."""
    if problem := namespace_problem(text):
        raise InvalidRequest(problem, field=field)
    return text


def checked_prefix(prefix: str) -> str:
    """Returns a prefix of names in NFC. Raises `InvalidRequest`."""
    if len(prefix) <= NAME_CHARS_MAX:
        prefix = unicodedata.normalize("NFC", prefix)
        if len(prefix.encode()) <= PREFIX_BYTES_MAX:
            return prefix
    raise InvalidRequest("prefix is longer than any name", field="prefix")


def checked_owner(owner: str, field: str) -> str:
    """Returns a valid owner. Raises `InvalidRequest`."""
    size = len(owner.encode())
    if size > OWNER_BYTES_MAX:
        raise InvalidRequest(
            f"{field} has {size} bytes of UTF-8; at most {OWNER_BYTES_MAX} are allowed", field=field
        )
    return owner


def checked_payload(payload: bytes, field: str) -> bytes:
    """Returns a valid payload. Raises `InvalidRequest`."""
    if len(payload) > PAYLOAD_BYTES_MAX:
        raise InvalidRequest(
            f"{field} has {len(payload)} bytes; at most {PAYLOAD_BYTES_MAX} are allowed",
            field=field,
        )
    return payload


def checked_request_id(
    request_id: bytes, field: str, bytes_max: int = REQUEST_ID_BYTES_MAX
) -> bytes:
    """Returns a valid request_id, which may be empty. Raises `InvalidRequest`."""
    if len(request_id) > bytes_max:
        raise InvalidRequest(
            f"{field} has {len(request_id)} bytes, but can have at most {bytes_max}; 16 random "
            "bytes are enough",
            field=field,
        )
    return request_id


def request_id_of(request: Any, bytes_max: int = REQUEST_ID_BYTES_MAX) -> bytes:
    """Returns the caller's request_id, or a random one. Raises `InvalidRequest`."""
    return checked_request_id(request.request_id, "request_id", bytes_max) or draw_request_id()


def checked_revision(revision: int, field: str) -> int:
    """Returns a valid revision, or 0. Raises `InvalidRequest`."""
    if revision >= 2**63:
        raise InvalidRequest(f"{field} must be less than 2^63", field=field)
    return revision


def checked_fence(request: Any, field: str) -> int:
    """Returns the fence for a command, where 0 stands for none. Raises `InvalidRequest`."""
    revision: int = getattr(request, field)
    if not revision and request.HasField(field):
        raise InvalidRequest(f"{field} is 0, but revisions begin at 1; omit it", field=field)
    return checked_revision(revision, field)


def ttl_ms(request: pb.RegisterRequest, field: str) -> int:
    """Returns the duration of a reservation in milliseconds, rounded up. 0: the policy's default.

    Raises:
        InvalidRequest: The duration is not positive, or outside protobuf's range.
    """
    ttl = request.ttl
    is_in_range = 0 <= ttl.seconds <= _DURATION_SECONDS_MAX and 0 <= ttl.nanos <= DURATION_NANOS_MAX
    if not is_in_range or (request.HasField("ttl") if request.default_ttl else not ttl.ByteSize()):
        raise InvalidRequest(
            f"{field} must be more than 0 and at most {_DURATION_SECONDS_MAX:,} seconds; omit it "
            "for a permanent registration, and with default_ttl",
            field=field,
        )
    # The limit exceeds every policy's maximum.
    return min(ttl.seconds * 1000 - (-ttl.nanos // 1_000_000), PERIOD_MS_MAX)


def check_count(count: int, field: str) -> None:
    """Raises `InvalidRequest` if a batch is empty or too large."""
    if not 1 <= count <= BATCH_REQUESTS_MAX:
        raise InvalidRequest(
            f"{field} has {count} entries; a call must have 1 to {BATCH_REQUESTS_MAX}", field=field
        )


def check_distinct(values: Sequence[object], field: str) -> None:
    """Raises `InvalidRequest` if two requests of a batch have the same value.

    Args:
        values: One value per request.
        field: Path of the value, with {} for its position.
    """
    if len(set(values)) == len(values):
        return
    first_at: dict[object, int] = {}
    for place, value in enumerate(values):
        first = first_at.setdefault(value, place)
        if first != place:
            raise InvalidRequest(
                f"{field.format(place)} is the same as in "
                f"{field.format(first).partition('.')[0]}; they must differ",
                field=field.format(place),
            )


def normalized_names(written: Sequence[str]) -> tuple[Sequence[str], set[int]]:
    """Returns names in NFC, and the positions of the invalid ones, which stay as they are."""
    if are_plain_names(written):
        return written, set()
    names, invalid = list(written), set()
    for place, name in enumerate(written):
        if not is_plain_name(name):
            try:
                names[place] = checked_name(name, "name")
            except InvalidName:
                invalid.add(place)
    return names, invalid


def written_spellings(names: Sequence[str], written: Sequence[str]) -> tuple[str, ...]:
    """Returns the callers' spellings, with "" for names that are in NFC already."""
    if list(names) == list(written):
        return ()
    return tuple(
        [
            "" if name == as_written else as_written
            for name, as_written in zip(names, written, strict=True)
        ]
    )


def identity_of(request: Any) -> str:
    """Returns the identity of a request's database, which may be empty. Raises `InvalidRequest`."""
    identity: str = request.identity
    if identity and not (request.database and IDENTITY.fullmatch(identity)):
        raise InvalidRequest(
            "identity needs a database, and must be 1 to 128 characters from A-Z, a-z, 0-9, '.', "
            "'_', ':' and '-', or two such parts with '/' between them",
            field="identity",
        )
    return identity


def checked_label(text: str, field: str) -> str:
    """Returns a valid label of a database, or id of a claim. Raises `InvalidRequest`."""
    if not LABEL_OR_CLAIM_ID.fullmatch(text):
        raise InvalidRequest(
            f"{field} must be 1 to 64 characters from A-Z, a-z, 0-9, '.', '_' and '-'", field=field
        )
    return text
