"""Validates the requests that only read, and converts them to the arguments of reads.

Names and prefixes are converted to NFC. The policy is applied later.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, NamedTuple

from namestore.api.limits import CANDIDATES_MAX, PAGE_SIZE_MAX
from namestore.errors import InvalidRequest
from namestore.server.core.values import Record
from namestore.server.rpc.field_checks import (
    DURATION_NANOS_MAX,
    check_count,
    checked_label,
    checked_name,
    checked_owner,
    checked_prefix,
    typed_names,
)
from namestore.server.rpc.page_tokens import read_token, write_token
from namestore.v1 import claims_pb2
from namestore.v1 import registry_pb2 as pb


def lookup_name(request: pb.LookupRequest) -> str:
    """Returns the name to look up, in NFC. Raises `InvalidRequest`."""
    (name,), _ = typed_names([request.name], "name")
    return name


def lookup_names(request: pb.LookupManyRequest) -> Sequence[str]:
    """Returns the names to look up, in NFC. Raises `InvalidRequest`."""
    check_count(len(request.names), "names")
    return typed_names(request.names, "names[{}]")[0]


def check_names(request: pb.CheckRequest) -> list[str]:
    """Returns the names to check, as written. Raises `InvalidRequest` for the other fields."""
    check_count(len(request.names), "names")
    checked_owner(request.owner, "owner")
    return list(request.names)


def history_name(request: pb.HistoryRequest) -> str:
    """Returns the name whose history is requested, in NFC. Raises `InvalidRequest`."""
    return checked_name(request.name, "name")


class Freshness(NamedTuple):
    """How old the state may be that answers a read.

    Attributes:
        max_staleness_s: It must contain all writes that were answered this long before the read.
        min_revision: It must have at least this revision.
    """

    max_staleness_s: float
    min_revision: int = 0


LINEARIZABLE = Freshness(0.0)


def freshness(request: Any) -> Freshness:
    """Returns the freshness that a read with a `consistency` asks for. Raises `InvalidRequest`."""
    is_bounded = request.HasField("max_staleness")
    if request.consistency == pb.LINEARIZABLE:
        if is_bounded or request.min_revision:
            field = "max_staleness" if is_bounded else "min_revision"
            raise InvalidRequest(f"{field} applies only to the consistency STALE", field=field)
        return LINEARIZABLE
    if request.consistency != pb.STALE:
        raise InvalidRequest(
            f"consistency {request.consistency} is not known to this version of namestore; use "
            "LINEARIZABLE or STALE",
            field="consistency",
        )
    limit = request.max_staleness
    if limit.seconds < 0 or not 0 <= limit.nanos <= DURATION_NANOS_MAX:
        raise InvalidRequest("max_staleness must be 0 or more seconds", field="max_staleness")
    return Freshness(limit.seconds + limit.nanos / 1e9 if is_bounded else inf, request.min_revision)


@dataclass(frozen=True, slots=True)
class Page:
    """The page that a List requests.

    Attributes:
        prefix: Prefix of the names, in NFC.
        after: Canonical name after which the page begins. Empty: the first page.
        size: Maximum number of names.
        owner: The owner of the names. None: any.
        database: A database that has a row with the name. Empty: an unknown one. None: any.
        shared: Whether it lists only shared names.
    """

    prefix: str
    after: str
    size: int
    owner: str | None = None
    database: str | None = None
    shared: bool = False

    def has(self, record: Record) -> bool:
        """Whether a record passes the filters `database` and `shared`."""
        if self.shared and not record.shared_with:
            return False
        return self.database in (None, record.database, record.moving_from or None) or any(
            row.database == self.database for row in record.shared_with
        )

    def token_after(self, name: str) -> str:
        """Returns the token of the page after a name."""
        return write_token(name, _filter_of(self.prefix, self.owner, self.database, self.shared))


def _filter_of(prefix: str, owner: str | None, database: str | None, shared: bool) -> str:
    """Returns the text for which the tokens of a list are valid."""
    if database is not None or shared:
        prefix = f"{prefix}\1{database!r}\1{shared}"
    return prefix if owner is None else f"{prefix}\0{owner}"


def list_page(request: pb.ListRequest) -> Page:
    """Returns the page that a List requests. Raises `InvalidRequest`."""
    if request.page_size > PAGE_SIZE_MAX:
        raise InvalidRequest(
            f"page_size is {request.page_size}; the maximum is {PAGE_SIZE_MAX}",
            field="page_size",
        )
    prefix = checked_prefix(request.prefix)
    owner = owner_filter(request)
    database = request.database and checked_label(request.database, "database")
    filters = owner, database if request.HasField("database") else None, request.shared
    after = request.page_token and read_token(request.page_token, _filter_of(prefix, *filters))
    return Page(prefix, after, request.page_size or PAGE_SIZE_MAX, *filters)


PROGRESS_MS_MIN = 100
PROGRESS_MS_MAX = 60_000
# This many events of maximum size fit well into the default message limit of gRPC clients.
EVENTS_MAX = 256


@dataclass(frozen=True, slots=True)
class FeedSelection:
    """The changes that a Watch requests.

    Attributes:
        prefix: Prefix of the names, in NFC.
        from_revision: The first revision to send. 0: only new changes.
        squash: Send only the latest change of each name, until the feed has caught up.
        progress_s: Interval of PROGRESS events in seconds. 0: never.
        events_max: Maximum number of events in one message; at least 1.
    """

    prefix: str
    from_revision: int
    squash: bool
    progress_s: float
    events_max: int = 1


def watch_feed(request: pb.WatchRequest) -> FeedSelection:
    """Returns the feed that a Watch requests. Raises `InvalidRequest`."""
    progress_ms = request.progress_ms
    if progress_ms:
        progress_ms = min(max(progress_ms, PROGRESS_MS_MIN), PROGRESS_MS_MAX)
    return FeedSelection(
        checked_prefix(request.prefix),
        max(request.from_revision, 1) if request.HasField("from_revision") else 0,
        request.squash,
        progress_ms / 1000,
        min(max(request.events_max, 1), EVENTS_MAX),
    )


def owner_filter(request: pb.ListRequest | claims_pb2.ListClaimsRequest) -> str | None:
    """Returns the owner to which a list is limited. None: all owners."""
    return checked_owner(request.owner, "owner") if request.HasField("owner") else None


def claims_page(request: claims_pb2.ListClaimsRequest) -> tuple[str, tuple[int, str]]:
    """Returns the database, and the time and id of the claim after which the page begins.

    Raises:
        InvalidRequest: A field is invalid.
    """
    database = request.database and checked_label(request.database, "database")
    if not request.page_token:
        return database, (0, "")
    time_ms, _, claim_id = read_token(request.page_token, f"\0{database}").partition(" ")
    if not (time_ms.isascii() and time_ms.isdecimal() and len(time_ms) < 19):
        raise InvalidRequest("page_token is not from ListClaims", field="page_token")
    return database, (int(time_ms), claim_id)


def claimed_names(request: claims_pb2.ListClaimsRequest) -> Sequence[str]:
    """Returns the names whose claims to list, in NFC. Raises `InvalidRequest`."""
    if len(request.names) > CANDIDATES_MAX:
        raise InvalidRequest(f"names must have at most {CANDIDATES_MAX} entries", field="names")
    return typed_names(request.names, "names[{}]")[0]


def claims_token(database: str, time_ms: int, claim_id: str) -> str:
    """Returns the token of the page after a claim."""
    return write_token(f"{time_ms} {claim_id}", f"\0{database}")
