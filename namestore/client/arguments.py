"""Checks and converts what a caller passes.

These checks only refuse what cannot be sent. The server checks names, and applies the policy.
"""

import re
from collections.abc import Iterable, Mapping
from datetime import timedelta
from math import ceil
from typing import Any, Literal, cast

from namestore.api.limits import REQUEST_ID_BYTES_MAX, SLUGS_MAX
from namestore.api.request_ids import draw_request_id
from namestore.errors import (
    InvalidName,
    InvalidRequest,
)
from namestore.v1 import registry_pb2 as registry

Seconds = float | timedelta
Ttl = float | timedelta | Literal["default"]

# `Registration.ttl_ms` of a name that does not expire.
PERMANENT = -1

# Larger than any registry accepts. The limit keeps a single call from filling a batch.
_TEXT_BYTES_MAX = 4096
_SURROGATE = re.compile("[\ud800-\udfff]")
_REVISION_MAX = 2**64 - 1
_TIMEOUT_SECONDS_MAX = 1_000_000


def seconds_of(duration: object, field: str, *, can_be_zero: bool = True) -> float:
    """Converts a duration to seconds, at most 30 years. Raises `InvalidRequest`."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, (int, float)) and (seconds > 0 or (can_be_zero and seconds == 0)):
        return float(min(seconds, 1e9))
    least = "0 or more" if can_be_zero else "more than 0"
    raise InvalidRequest(
        f"{field} is {duration!r}; give {least} seconds, as a number or a timedelta", field=field
    )


def several[T](items: Iterable[T], field: str = "names") -> list[T]:
    """Returns the items as a list, and refuses one string. The caller's iterator runs here."""
    if isinstance(items, (str, bytes)) or not isinstance(cast("object", items), Iterable):
        raise InvalidRequest(f"{field} is one {type(items).__name__}; give a list", field=field)
    return list(items)


def new_names[T](names: Iterable[T], field: str = "names") -> list[T]:
    """Like `several`, but also refuses a mapping."""
    refuse_mapping(names, field)
    return several(names, field)


def refuse_mapping(names: object, field: str) -> None:
    """Raises `InvalidRequest` for {name: owner}, because iterating over it loses the owners."""
    if isinstance(names, Mapping):
        raise InvalidRequest(
            f"{field} is a mapping; give pairs of a name and its owner, as in "
            "[(name, owner)] or owners_by_name.items()",
            field=field,
        )


def candidates_of(names: Iterable[str], field: str = "names") -> list[str]:
    """Like `new_names`, for the candidates of a claim, which all have the same owner."""
    if isinstance(names, Mapping):
        raise InvalidRequest(
            f'{field} is a mapping; give a list, as in {field}=["user:ann"], owner="account-1"',
            field=field,
        )
    return several(names, field)


def checked_name(name: object) -> str:
    """Returns a name that a request can carry. Raises `InvalidName` for any other value."""
    return checked_text(name, "name", InvalidName)


def sendable(name: object) -> str:
    """Returns a name that a visitor has typed, in a form that a request can carry.

    It cuts a very long text, and replaces each surrogate with NUL. The result is still too long, or
    still has a forbidden character, so the node refuses it for the same reason.
    """
    if not isinstance(name, str):
        raise InvalidName(f"name is {type(name).__name__}; it must be a str", field="name")
    if name.isascii():
        return name[:_TEXT_BYTES_MAX]
    encoded = _SURROGATE.sub("\0", name[:_TEXT_BYTES_MAX]).encode()
    return encoded[:_TEXT_BYTES_MAX].decode(errors="ignore")  # the cut can split a character


def checked_text(
    text: object, field: str = "owner", error: type[InvalidRequest] = InvalidRequest
) -> str:
    """Returns a text that a request can carry. Raises `error` for any other value."""
    if not isinstance(text, str):
        raise error(f"{field} is {type(text).__name__}; it must be a str", field=field)
    try:
        size = len(text.encode())
    except UnicodeEncodeError as cause:
        raise error(
            f"{field} contains a surrogate at position {cause.start + 1}, which UTF-8 cannot "
            "encode",
            field=field,
        ) from cause
    if size > _TEXT_BYTES_MAX:
        raise error(f"{field} has {size} bytes, more than any registry accepts", field=field)
    return text


def checked_payload(payload: object) -> bytes:
    """Returns a payload that a request can carry. Raises `InvalidRequest` for any other value."""
    if not isinstance(payload, bytes):
        raise InvalidRequest(
            f"payload is {type(payload).__name__}; it must be bytes", field="payload"
        )
    if len(payload) > _TEXT_BYTES_MAX:
        raise InvalidRequest(
            f"payload has {len(payload)} bytes, more than any registry accepts", field="payload"
        )
    return payload


def checked_request_id(given: object) -> bytes:
    """Returns the caller's request_id, or a random one."""
    if given is None:
        return draw_request_id()
    if isinstance(given, str):
        given = given.encode(errors="surrogatepass")
    if not isinstance(given, bytes):
        raise InvalidRequest(
            f"request_id is {type(given).__name__}; it must be a str or bytes", field="request_id"
        )
    if not 1 <= len(given) <= REQUEST_ID_BYTES_MAX:
        raise InvalidRequest(
            f"request_id must be 1 to {REQUEST_ID_BYTES_MAX} bytes", field="request_id"
        )
    return given


def checked_timeout(timeout: object) -> float:
    """Returns the timeout in seconds. Raises `InvalidRequest` unless it is a positive duration."""
    return min(seconds_of(timeout, "timeout", can_be_zero=False), _TIMEOUT_SECONDS_MAX)


def check_attempts(attempts: object) -> None:
    """Raises `InvalidRequest` unless `register_slug` can try this number of slugs."""
    if not isinstance(attempts, int) or not 1 <= attempts <= SLUGS_MAX:
        raise InvalidRequest(
            f"attempts is {attempts!r}; it must be 1 to {SLUGS_MAX}", field="attempts"
        )


def checked_revision(revision: object, field: str = "create_revision") -> int | None:
    """Returns a revision or None. Raises `InvalidRequest` for any other value."""
    if revision is None:
        return None
    if not isinstance(revision, int) or not 0 <= revision <= _REVISION_MAX:
        raise InvalidRequest(f"{field} is {revision!r}; it must be a revision or None", field=field)
    return int(revision)  # protobuf does not accept a bool


def checked_count(count: object, field: str) -> int:
    """Returns a count that fits into 32 bits. Raises `InvalidRequest` for any other value."""
    if not isinstance(count, int) or not 0 <= count < 2**32:
        raise InvalidRequest(f"{field} is {count!r}; it must be from 0 to 2^32 - 1", field=field)
    return int(count)  # protobuf does not accept a bool


def checked_ttl_ms(ttl: Ttl | None) -> int:
    """Converts a ttl to the form of `Registration.ttl_ms`, rounded up."""
    if ttl is None:
        return PERMANENT
    return 0 if ttl == "default" else ceil(seconds_of(ttl, "ttl", can_be_zero=False) * 1000)


def checked_bounds(max_staleness: object, min_revision: object) -> tuple[float | None, int | None]:
    """Returns `max_staleness` in seconds, and `min_revision`."""
    seconds = None if max_staleness is None else seconds_of(max_staleness, "max_staleness")
    return seconds, checked_revision(min_revision, "min_revision")


def freshness_fields(stale: bool, max_staleness: object, min_revision: object) -> dict[str, Any]:
    """Returns the fields of a request that say how old its answer may be."""
    seconds, revision = checked_bounds(max_staleness, min_revision)
    is_stale = stale or seconds is not None or revision is not None
    return {
        "consistency": registry.STALE if is_stale else registry.LINEARIZABLE,
        "max_staleness": None if seconds is None else timedelta(seconds=seconds),
        "min_revision": revision,
    }
