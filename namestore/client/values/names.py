"""The values that clients return, and their conversion from protobuf messages.

They are immutable dataclasses. Enumerations have a member `OTHER` or `UNKNOWN` for values of newer
servers.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from enum import Enum, StrEnum
from functools import lru_cache
from itertools import repeat
from typing import Any, ClassVar, Literal, TypeAlias, TypeVar, cast, dataclass_transform

from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from namestore.api.limits import BATCH_REQUESTS_MAX
from namestore.api.policies import fill_policy, policy_of
from namestore.api.refusals import NOT_TRIED, deciding_place
from namestore.api.refusals import Refusal as Refusal
from namestore.errors import InvalidRequest, NamestoreError
from namestore.policy import Policy, PolicyDetails, PolicyReason
from namestore.v1 import (
    claims_pb2,
    cluster_pb2,
    databases_pb2,
    namespaces_pb2,
    records_pb2,
    registry_pb2,
)

_T = TypeVar("_T")
EnumT = TypeVar("EnumT", bound=Enum)

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass_transform(frozen_default=True)
def value(cls: type[_T]) -> type[_T]:
    """Makes a dataclass with slots that can be hashed, and that type checkers treat as frozen.

    The interpreter does not enforce that, because creating a frozen dataclass takes several times
    as long, and each call creates several.
    """
    return dataclass(slots=True, unsafe_hash=True)(cls)


def time_from(stamp: Timestamp) -> datetime:
    """Converts a timestamp to a UTC time, to the microsecond."""
    return _time(seconds=stamp.seconds, microseconds=stamp.nanos // 1000)


# Names that were registered together have the same time, and are often looked up together.
@lru_cache(maxsize=1024)
def time_from_ms(time_ms: int) -> datetime:
    """Converts milliseconds since the epoch to a UTC time."""
    return _time(milliseconds=time_ms)


def _time(**since_epoch: int) -> datetime:
    """Returns a UTC time, at most the last one that a `datetime` can hold (year 9999)."""
    try:
        return _EPOCH + timedelta(**since_epoch)
    except OverflowError:
        return datetime.max.replace(tzinfo=UTC)


@lru_cache(maxsize=256)
def _known(names: Any, number: int, other: EnumT) -> EnumT:
    """Returns the member for a number in `other`'s enumeration, or `other` if there is none."""
    try:
        return type(other)[names.Name(number)]
    except (KeyError, ValueError):
        return other


# -- arguments ----------------------------------------------------------------------------------

Seconds: TypeAlias = float | timedelta
Ttl: TypeAlias = float | timedelta | Literal["default"]


def seconds_of(duration: object, field: str, *, can_be_zero: bool = True) -> float:
    """Converts a duration to seconds, at most 30 years. Raises `InvalidRequest`."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, (int, float)) and (seconds > 0 or (can_be_zero and seconds == 0)):
        return float(min(seconds, 1e9))
    least = "0 or more" if can_be_zero else "more than 0"
    raise InvalidRequest(
        f"{field} is {duration!r}; give {least} seconds, as a number or a timedelta", field=field
    )


def several(items: Iterable[_T], field: str = "names") -> list[_T]:
    """Returns the items as a list, and refuses one string. The caller's iterator runs here."""
    if isinstance(items, (str, bytes)) or not isinstance(cast("object", items), Iterable):
        raise InvalidRequest(f"{field} is one {type(items).__name__}; give a list", field=field)
    return list(items)


def new_names(names: Iterable[_T], field: str = "names") -> list[_T]:
    """Like `several`, but also refuses a mapping of names to owners, whose owners would be lost."""
    if isinstance(names, Mapping):
        raise InvalidRequest(
            f"{field} is a mapping; give its items(): pairs of a name and its owner, as in "
            '[("user:ann", "account-1")]',
            field=field,
        )
    return several(names, field)


def candidates_of(names: Iterable[str], field: str = "names") -> list[str]:
    """Like `new_names`, for the candidates of a claim, which all have the same owner."""
    if isinstance(names, Mapping):
        raise InvalidRequest(
            f'{field} is a mapping; give a list, as in {field}=["user:ann"], owner="account-1"',
            field=field,
        )
    return several(names, field)


def batches(items: Sequence[_T], size: int = BATCH_REQUESTS_MAX) -> Iterator[Sequence[_T]]:
    """Splits items into parts of at most `size`: by default, as many as one call can have."""
    return (items[start : start + size] for start in range(0, len(items), size))


# -- names --------------------------------------------------------------------------------------


@value
class NewName:
    """One name for `register_many` to register.

    Attributes:
        owner: None: the argument of `register_many`. The same applies to `payload` and `ttl`.
    """

    name: str
    owner: str | None = None
    payload: bytes | None = None
    ttl: Ttl | None = None


@value
class Sharer:
    """A row that has the same name as the holder's row. `NameRecord` describes the fields."""

    owner: str
    database: str
    display_name: str


@value
class NameRecord:
    """A registered name. Without the right to read it, only `name` is set.

    Attributes:
        name: The canonical form, including the namespace.
        display_name: The name as its owner wrote it.
        create_revision: The revision of the registration. Pass it to later calls as a fence, so
            that they cannot affect another registration. 0: you may not read the record.
        mod_revision: The revision of the last change.
        create_time: In UTC, by the cluster's clock.
        expire_time: When a reservation ends. None: the name is permanent.
        database: The database that has the name's row. Empty: unknown.
        pending: A claim is taking the name or giving it up, and is not settled yet.
        moving_from: The database that still has the original of the row, until its move to
            `database` is finished. Empty: the row is not moving.
        adopted: The name is older than its record, or than a policy that makes it a look-alike. It
            gets the policy's longest hold-back.
        shared_with: The other rows that have the name, in the order in which they get it. Only
            look-ups, lists and exports contain them; events and the results of writes do not.
    """

    name: str
    display_name: str
    owner: str
    payload: bytes
    create_revision: int
    mod_revision: int
    create_time: datetime
    expire_time: datetime | None
    database: str = ""
    pending: bool = False
    moving_from: str = ""
    adopted: bool = False
    shared_with: tuple[Sharer, ...] = ()


def rows_in(record: NameRecord, database: str) -> dict[str, str]:
    """Returns the rows that a record lists in a database: each owner with its spelling.

    The holder's row comes first. During a move, it is in both databases.
    """
    has_holder = database in (record.database, record.moving_from or None)
    rows = {record.owner: record.display_name} if has_holder else {}
    return rows | {e.owner: e.display_name for e in record.shared_with if e.database == database}


@value
class Adoption:
    """What `names.databases.adopt` has done for one row.

    Attributes:
        outcome: "present": the owner holds the name already. "registered": the name was free.
            "adopted": it is registered in spite of `refusal`. "shared": the row is recorded beside
            another holder. "refused": the caller needs the right `override`. "invalid": no registry
            can store the name or the owner. "pending": the name is being changed; try again.
        name: The stored form of the name. Empty if it is invalid.
        other: The name or the reserved word that conflicts with it; may be empty.
        record: The record that conflicts with it. For "present", its own record if that names
            another database, or is pending or reserved.
        refusal: The `Refusal` that a new row would get, in lower case; may be empty.
        detail: The reason in one sentence; may be empty.
        keys: In a dry run: opaque keys. Two names conflict if they have one in common.
        room: In a dry run: how many more names the owner could get before the call. None: any.
    """

    outcome: str
    name: str
    other: str = ""
    record: NameRecord | None = None
    refusal: str = ""
    detail: str = ""
    keys: tuple[str, ...] = ()
    room: int | None = None


@value
class RequestedClaim:
    """One claim for `ClaimCalls.claim_all`. `ClaimCalls.claim` describes the attributes."""

    claim_id: str
    owner: str = ""
    names: Sequence[str] = ()
    old_name: str | None = None
    from_database: str = ""


class Settled(list[str]):
    """The ids of the claims that `ClaimCalls.settle` has ended.

    Attributes:
        pending: The old names of the committed ones, if other claims keep them pending.
    """

    pending: Sequence[str] = ()


@value
class OpenClaim:
    """A claim that is not settled. Its names are pending.

    Attributes:
        database: The database that decides the claim.
        name: The canonical name that the row takes. Empty: a deletion.
        old_name: The canonical name that the row gives up. Empty: a sign-up.
        create_time: In UTC, by the cluster's clock.
    """

    claim_id: str
    database: str
    owner: str
    name: str
    old_name: str
    create_time: datetime


@value
class Granted:
    """The name was granted to this request. Its truth value is True.

    Attributes:
        name: As requested.
        record: The new record.
        revision: The registry's revision when the request was decided.
        request_id: Repeat the call with it to get the same result. A result of `register_many` has
            the id of its own name instead, which does not repeat the batch.
        registered: The same as the truth value, as is `renamed`.
    """

    name: str
    record: NameRecord
    revision: int
    request_id: bytes

    registered: ClassVar[Literal[True]] = True
    renamed: ClassVar[Literal[True]] = True
    # The attributes of `NotGranted`.
    refusal = until = conflicts_with = message = policy_reason = policy_details = None

    def __bool__(self) -> Literal[True]:
        return True


@value
class NoRecord:
    """No other name prevents the request. Its truth value is False and its owner is empty."""

    owner: ClassVar[str] = ""

    def __bool__(self) -> Literal[False]:
        return False


@value
class NotGranted:
    """The name was refused. Its truth value is False.

    Attributes:
        name: As requested, but cut to 4096 bytes, and with NUL in the place of each surrogate.
        refusal: The reason. None: `register_all` failed because of its other names.
        record: The record that prevents the request. If there is none, because the name is reserved
            for example, it is a `NoRecord`, which is false.
        revision: The registry's revision when the request was decided. 0: a malformed name has
            decided it, such as an empty one.
        request_id: See `Granted`.
        until: HELD_BACK: when the name becomes free, by the cluster's clock.
        conflicts_with: The name or reserved word that prevents the request, if `record` does not
            show it.
        message: One sentence that an application can show to its user. It never reveals the holder.
            The wording may change: programs should use `refusal`.
        policy_reason: INVALID_BY_POLICY: the reason for programs, such as TOO_SHORT.
        policy_details: INVALID_BY_POLICY and RESERVED_WORD: the parameters of `message`, if any.
        registered: The same as the truth value, as is `renamed`.
    """

    name: str
    refusal: Refusal | None
    record: NameRecord | NoRecord
    revision: int
    request_id: bytes
    until: datetime | None = None
    conflicts_with: str | None = None
    message: str = ""
    policy_reason: PolicyReason | None = None
    policy_details: PolicyDetails | None = None

    registered: ClassVar[Literal[False]] = False
    renamed: ClassVar[Literal[False]] = False

    def __post_init__(self) -> None:
        if not self.message:
            object.__setattr__(self, "message", self.refusal.message if self.refusal else NOT_TRIED)

    def __bool__(self) -> Literal[False]:
        return False


# The result of `register` and `rename`. Type checkers tell the two apart by `if result:`.
RegisterResult: TypeAlias = Granted | NotGranted


@value
class BatchResult:
    """The result of `register_all`. Its truth value is True if all names were registered.

    If it is False, no name was registered.

    Attributes:
        results: The result for each name, in order. In a refused batch all are false, and those
            that prevented it have a `refusal`.
        request_id: Repeat the call with it to get the same result.
    """

    results: tuple[RegisterResult, ...]
    request_id: bytes

    def __bool__(self) -> bool:
        return all(self.results)

    @property
    def refusal(self) -> Refusal | None:
        """Why the batch was refused. None: it was registered."""
        return self._deciding().refusal

    @property
    def refused_name(self) -> str | None:
        """The name that prevented the batch, as in `NotGranted.name`. None: it was registered.

        Of several refused names, it is one that has reached a limit, or else the first.
        """
        return None if self else self._deciding().name

    @property
    def message(self) -> str | None:
        """The sentence for your user about `refused_name`. None: the batch was registered.

        The sentence may not say which name it means, so show it at the field of that name.
        """
        return self._deciding().message

    def _deciding(self) -> RegisterResult:
        return self.results[deciding_place([(bool(each), each.refusal) for each in self.results])]


@value
class CheckResult:
    """The result of `check`. Its truth value is True if the name would be granted.

    It never contains an owner.

    Attributes:
        name: As requested.
        canonical: The form in which the name is stored. None: no namespace allows the name.
        refusal: The reason. None: the name is available.
        message: An explanation that an application can show to its user. None: it is available.
        conflicts_with: The name or reserved word that prevents the request, if the caller may know
            it. For TAKEN, the name itself.
        until: HELD_BACK: when the name becomes free, by the cluster's clock.
        policy_reason: INVALID_BY_POLICY: the reason for programs, such as TOO_SHORT.
        policy_details: INVALID_BY_POLICY and RESERVED_WORD: the parameters of `message`, if any.
    """

    name: str
    canonical: str | None
    refusal: Refusal | None
    message: str | None = None
    conflicts_with: str | None = None
    until: datetime | None = None
    policy_reason: PolicyReason | None = None
    policy_details: PolicyDetails | None = None

    @property
    def available(self) -> bool:
        """The same as the truth value."""
        return self.refusal is None

    def __bool__(self) -> bool:
        return self.available


@value
class LookupResult:
    """The result of `resolve`. Its truth value is True if the name is held.

    Attributes:
        name: As requested.
        record: None: the name is not held.
        redirect: The record under the new name, if its holder renamed the name, and the namespace's
            policy allows redirects.
        revision: The registry's revision at the time of the answer.
    """

    name: str
    record: NameRecord | None
    redirect: NameRecord | None
    revision: int

    def __bool__(self) -> bool:
        return self.record is not None


class EventKind(StrEnum):
    """What a `NameEvent` reports. `OTHER`: unknown to this version."""

    REGISTERED = "REGISTERED"
    RELEASED = "RELEASED"
    UPDATED = "UPDATED"
    CONFIRMED = "CONFIRMED"
    EXPIRED = "EXPIRED"
    RENAMED = "RENAMED"
    RENAMED_AWAY = "RENAMED_AWAY"
    HANDED_OVER = "HANDED_OVER"
    ERASED = "ERASED"
    POLICY_PENDING = "POLICY_PENDING"
    POLICY_ACTIVE = "POLICY_ACTIVE"
    POLICY_ABANDONED = "POLICY_ABANDONED"
    OTHER = "OTHER"


@value
class NameEvent:
    """One change of the registry.

    Attributes:
        record: The record after the change or, if the name became free, before it. None: the event
            is about a policy, or is `ERASED`.
        time: In UTC, by the cluster's clock.
        other_name: RENAMED: the old name. RENAMED_AWAY: the new name.
        namespace: The namespace of an event without a record.
        caller: The caller that made the change. None: the nodes have no `[callers]`, or no caller
            made the change, as for `EXPIRED`.
        override: The caller made an exception from the policy.
        create_revision: `ERASED`: delete all that you keep about the record with this
            `create_revision`. The event does not contain its name.
    """

    revision: int
    kind: EventKind
    record: NameRecord | None
    time: datetime
    other_name: str | None = None
    namespace: str | None = None
    caller: str | None = None
    override: bool = False
    create_revision: int | None = None


class Ending(StrEnum):
    """Why an owner no longer holds a name. `OTHER`: unknown to this version."""

    RELEASED = "RELEASED"
    EXPIRED = "EXPIRED"
    RENAMED_AWAY = "RENAMED_AWAY"
    HANDED_OVER = "HANDED_OVER"
    OTHER = "OTHER"


@value
class Holding:
    """A period in which an owner held a name.

    Attributes:
        from_time: In UTC, by the cluster's clock.
        to_time: The same. None: the owner still holds it.
        create_revision: The revision of the registration. It stays the same when the name is handed
            over.
        end_kind: None: the owner still holds it.
        end_revision: The revision of the change that ended it. None: the owner still holds it.
        caller: The caller that gave the name to this owner, as in `NameEvent`.
        end_caller: The caller that ended it, as in `NameEvent`.
        renamed_from: The previous name, if `rename` began it.
        renamed_to: The next name, if a rename ended it. Both are None if you may not read that
            name, if the feed no longer has the rename, and before the newest 20 holdings.
        override: `caller` gave the name with `override`.
        skipped_hold_back: `end_caller` ended it with `skip_hold_back`.
    """

    owner: str
    from_time: datetime
    to_time: datetime | None
    create_revision: int
    end_kind: Ending | None
    end_revision: int | None
    caller: str | None = None
    end_caller: str | None = None
    renamed_from: str | None = None
    renamed_to: str | None = None
    override: bool = False
    skipped_hold_back: bool = False


@value
class NameHistory:
    """The owners of a name, now and before.

    Attributes:
        holdings: The newest 1000, oldest first.
        revision: The registry's revision at the time of the answer.
        oldest_revision: Holdings that ended before this revision are no longer known.
    """

    holdings: tuple[Holding, ...]
    revision: int
    oldest_revision: int


def record_from(message: records_pb2.NameRecord) -> NameRecord:
    """Converts a record."""
    return NameRecord(
        message.name,
        message.display_name,
        message.owner,
        message.payload,
        message.create_revision,
        message.mod_revision,
        time_from(message.create_time),
        time_from(message.expire_time) if message.HasField("expire_time") else None,
        message.database,
        message.pending,
        message.moving_from,
        message.adopted,
        tuple(
            [Sharer(each.owner, each.database, each.display_name) for each in message.shared_with]
        ),
    )


_ADOPTIONS = {number: name.lower() for name, number in databases_pb2.AdoptResponse.Outcome.items()}


def adoption_from(message: databases_pb2.AdoptResponse.Adoption) -> Adoption:
    """Converts the answer for one row."""
    refusal = message.refusal
    return Adoption(
        _ADOPTIONS.get(message.outcome, "refused"),
        message.name,
        message.other,
        record_from(message.record) if message.HasField("record") else None,
        _known(records_pb2.Refusal, refusal, Refusal.OTHER).lower() if refusal else "",
        message.detail,
        tuple(message.keys),
        message.room if message.HasField("room") else None,
    )


def claim_from(message: claims_pb2.OpenClaim) -> OpenClaim:
    """Converts a claim."""
    return OpenClaim(
        message.claim_id,
        message.database,
        message.owner,
        message.name,
        message.old_name,
        time_from(message.create_time),
    )


def granted_from(
    asked: Sequence[tuple[str, str, bytes, bytes]], message: registry_pb2.GrantedInOrder
) -> list[Granted]:
    """Converts the short answer to registrations.

    Args:
        asked: The name, owner, payload and request id of each.
        message: The answer.

    Raises:
        ValueError: The answer has another number of names.
    """
    created, count = time_from(message.create_time), len(asked)
    expiries = [time_from_ms(each) if each else None for each in message.expire_times_ms]
    return [
        Granted(
            name,
            NameRecord(
                canonical or name, name, owner, payload, revision, revision, created, expiry
            ),
            revision,
            request_id,
        )
        for (name, owner, payload, request_id), canonical, expiry, revision in zip(
            asked,
            list(message.names) or repeat("", count),
            expiries or repeat(None, count),
            range(message.first_revision, message.first_revision + count),
            strict=True,
        )
    ]


def register_result_from(
    name: str, message: registry_pb2.RegisterResponse, request_id: bytes
) -> RegisterResult:
    """Converts the answer to a register request for `name`."""
    if message.registered:
        return Granted(name, record_from(message.record), message.revision, request_id)
    return not_granted_from(name, message, request_id)


def rename_result_from(
    to_name: str, message: registry_pb2.RenameResponse, request_id: bytes
) -> RegisterResult:
    """Converts the answer to a rename request."""
    if message.renamed:
        return Granted(to_name, record_from(message.record), message.revision, request_id)
    return not_granted_from(to_name, message, request_id)


def not_granted_from(
    name: str,
    message: registry_pb2.RegisterResponse | registry_pb2.RenameResponse | claims_pb2.ClaimResponse,
    request_id: bytes,
) -> NotGranted:
    """Converts an answer that refuses `name`."""
    return NotGranted(
        name,
        _known(records_pb2.Refusal, message.refusal, Refusal.OTHER) if message.refusal else None,
        record_from(message.record) if message.HasField("record") else NoRecord(),
        message.revision,
        request_id,
        time_from(message.until) if message.HasField("until") else None,
        message.conflicts_with or None,
        message.message,
        reason_from(message.policy_reason),
        _details(message.policy_details),
    )


def _details(message: records_pb2.PolicyDetails) -> PolicyDetails | None:
    values = message.rule, message.limit, message.character, message.allowed
    return PolicyDetails(*values) if any(values) else None


def reason_from(text: str) -> PolicyReason | None:
    """Converts a `policy_reason`. None: it is empty."""
    return PolicyReason.__members__.get(text, PolicyReason.OTHER) if text else None


def check_result_from(name: str, message: registry_pb2.CheckResponse.Result) -> CheckResult:
    """Converts the answer to a check of `name`."""
    return CheckResult(
        name,
        message.name or None,
        None if message.available else _known(records_pb2.Refusal, message.refusal, Refusal.OTHER),
        message.message or None,
        message.conflicts_with or None,
        time_from(message.until) if message.HasField("until") else None,
        reason_from(message.policy_reason),
        _details(message.policy_details),
    )


def lookup_result_from(name: str, message: registry_pb2.LookupResponse) -> LookupResult:
    """Converts the answer to a look-up of `name`."""
    return LookupResult(
        name,
        record_from(message.record) if message.found else None,
        record_from(message.redirect) if message.HasField("redirect") else None,
        message.revision,
    )


def event_from(message: registry_pb2.Event) -> NameEvent:
    """Converts an event of a feed."""
    return NameEvent(
        revision=message.revision,
        kind=_known(registry_pb2.Event.Kind, message.kind, EventKind.OTHER),
        record=record_from(message.record) if message.HasField("record") else None,
        time=time_from(message.time),
        other_name=message.other_name or None,
        namespace=message.namespace or None,
        caller=message.caller or None,
        override=message.override,
        create_revision=message.create_revision or None,
    )


def history_from(message: registry_pb2.HistoryResponse) -> NameHistory:
    """Converts the history of a name."""
    holdings = tuple(_holding(holding) for holding in message.holdings)
    return NameHistory(holdings, message.revision, message.oldest_revision)


def _holding(message: registry_pb2.HistoryResponse.Holding) -> Holding:
    ended = message.HasField("to_time")
    return Holding(
        owner=message.owner,
        from_time=time_from(message.from_time),
        to_time=time_from(message.to_time) if ended else None,
        create_revision=message.create_revision,
        end_kind=_known(registry_pb2.Event.Kind, message.end_kind, Ending.OTHER) if ended else None,
        end_revision=message.end_revision if ended else None,
        caller=message.caller or None,
        end_caller=message.end_caller or None,
        renamed_from=message.renamed_from or None,
        renamed_to=message.renamed_to or None,
        override=message.override,
        skipped_hold_back=message.skipped_hold_back,
    )


# -- namespaces ---------------------------------------------------------------------------------


class ConflictKind(StrEnum):
    """How a name and a policy conflict. `OTHER`: unknown to this version."""

    MOVED = "MOVED"
    EQUAL = "EQUAL"
    EXCLUDED = "EXCLUDED"
    OTHER = "OTHER"


@value
class PolicyConflict:
    """An existing name that conflicts with a new policy.

    Attributes:
        name: The canonical form, including the namespace.
        other: The name that it conflicts with, or its form under the new policy. Can be empty.
        message: An explanation for people.
    """

    kind: ConflictKind
    name: str
    other: str
    message: str


@value
class NamespaceState:
    """The policy of a namespace, and the one that is about to replace it.

    Attributes:
        policy_version: The revision at which the policy was set. 0: there is none.
        policy: None: there is none.
        pending_version: The version of a policy that is being applied to the existing names. 0:
            there is none.
        pending_policy: That policy. None: there is none.
        pending_through: The last name that was checked against it. None: none yet.
    """

    name: str
    policy_version: int
    policy: Policy | None
    pending_version: int
    pending_policy: Policy | None
    pending_through: str | None


@value
class PutResult:
    """The result of `put_namespace`. Its truth value is True if the policy was accepted.

    Attributes:
        accepted: False: existing names conflict with the policy, and nothing was changed.
        namespace: Its policies after the call.
        conflicts: The first 100.
        conflict_count: The number of all conflicts.
        request_id: Repeat the call with it to get the same result.
    """

    accepted: bool
    namespace: NamespaceState
    conflicts: tuple[PolicyConflict, ...]
    conflict_count: int
    request_id: bytes

    def __bool__(self) -> bool:
        return self.accepted


def policy_message(policy: Policy) -> namespaces_pb2.Policy:
    """Converts a policy to its message."""
    message = namespaces_pb2.Policy()
    fill_policy(message, policy)
    return message


def namespace_from(message: namespaces_pb2.Namespace) -> NamespaceState:
    """Converts a namespace and its policies."""
    pending = message.HasField("pending_policy")
    return NamespaceState(
        name=message.name,
        policy_version=message.policy_version,
        policy=policy_of(message.policy) if message.HasField("policy") else None,
        pending_version=message.pending_version,
        pending_policy=policy_of(message.pending_policy) if pending else None,
        pending_through=message.pending_through or None,
    )


def put_result_from(message: namespaces_pb2.PutNamespaceResponse, request_id: bytes) -> PutResult:
    """Converts the answer to a `PutNamespace` request."""
    return PutResult(
        accepted=message.accepted,
        namespace=namespace_from(message.namespace),
        conflicts=tuple(
            PolicyConflict(
                _known(namespaces_pb2.PolicyConflict.Kind, conflict.kind, ConflictKind.OTHER),
                conflict.name,
                conflict.other,
                conflict.message,
            )
            for conflict in message.conflicts
        ),
        conflict_count=message.conflict_count,
        request_id=request_id,
    )


# -- nodes --------------------------------------------------------------------------------------


class NodeRole(Enum):
    """A node's role in Raft. `UNKNOWN`: unknown to this version."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"
    LEARNER = "learner"
    REPLICA = "replica"
    UNKNOWN = "unknown"


@value
class PeerState:
    """What a node knows about another one. Only the leader knows the last three fields.

    `silent_ms` is the time since its last answer to the leader, or since the leader's election.
    """

    node_id: str
    connected: bool
    lag_entries: int | None = None
    match_index: int | None = None
    silent_ms: int | None = None


@value
class MemberState:
    """A member of the cluster, with its addresses as host:port.

    Attributes:
        voter: Whether it counts towards majorities.
        replica: Whether it is a read replica. A member that is neither is still being added.
        region: From the configuration of the node that reports it. Empty: unknown.
    """

    node_id: str
    raft_address: str
    grpc_address: str
    voter: bool
    replica: bool = False
    region: str = ""


@value
class Closure:
    """What a closed cluster may lack; see `ClusterCalls.open`.

    Attributes:
        missing_after: Changes after this time may be missing.
        missing_after_revision: The last revision before those changes.
        cause: Why it is closed, for people, such as "it was restored from a backup".
    """

    missing_after: datetime
    missing_after_revision: int
    cause: str


@value
class RaftStatus:
    """The replicated log and its members, as one node sees them.

    Attributes:
        commit_index: The last log entry that the node knows to be committed.
        applied_index: The last log entry that it has applied.
        has_quorum: Whether it is connected to a majority of the voters.
        vacant_seats: The ids of former voters whose seats wait for a voter; see `remove_member`.
        last_heartbeat: When it last heard from the leader, by its own clock. None: never.
    """

    role: NodeRole
    term: int
    commit_index: int
    applied_index: int
    has_quorum: bool
    peers: tuple[PeerState, ...] = ()
    members: tuple[MemberState, ...] = ()
    vacant_seats: tuple[str, ...] = ()
    last_heartbeat: datetime | None = None


@value
class PostgresStatus:
    """The PostgreSQL or CockroachDB that stores the registry, as one node sees it.

    Attributes:
        product: Its name and version, such as "PostgreSQL 15.4".
        address: host:port/database.
        schema: The schema with the tables.
        round_trip_ms: The duration of the node's last read of the newest revision.
        connections: The number of the node's open connections.
        connected: Whether the node can use the database.
        is_writer: Whether the node holds the lease that makes it the leader.
    """

    product: str
    address: str
    schema: str
    round_trip_ms: float
    connections: int
    connected: bool
    is_writer: bool


@value
class NodeStatus:
    """One node's view of itself and of the cluster.

    Attributes:
        leader_id: The node to which clients prefer to write. Empty: the node knows no leader.
        leader_grpc_address: Empty: unknown.
        response_time_ms_mean: The mean over the calls of the last minute.
        error_rate: The share of those calls that failed because of the node, from 0 to 1.
        warnings: Sentences for operators.
        watchers: The number of feeds that it serves.
        serving: False: it is joining, catching up or stopping, or has no leader.
        cluster_id: A restored cluster has a new one. Empty: the node never knew a leader.
        predecessor_ids: The ids of the clusters that this one was restored or recovered from.
        damaged: Whether it knows of damage in its files, which it has not repaired yet.
        has_erased_data: Whether its files may still contain the data of an erased owner. Always
            False on PostgreSQL.
        closure: None: the cluster is open.
        claim_count: The number of claims that are not settled.
        shared_count: The number of names that several rows share.
        replication_delay_ms: How long the node takes to learn of all acknowledged writes. It keeps
            growing while the node is cut off.
        oldest_claim_age: For how long the oldest pending name has waited. None: there is none.
        busy: The share of one processor core that it used in the last seconds. It can exceed 1.
        has_backup: Whether its configuration has a continuous backup.
        backup_age: That backup contains every older change. Only a leader archives, so take the
            least age of all nodes. None: this node has archived nothing since it started.
        disk_free_bytes: The free space for its data. None: unknown, or it has no disk.
        certificate_expire_time: When the first of its certificates expires. None: it has none.
        time: The cluster's time, which dates changes and ends hold-backs and reservations.
        time_offset: How far it is ahead of the clocks of the nodes. Only the leader knows.
        time_last_set: The time that `cluster.set_time` last set. None: it never did.
        raft: None on PostgreSQL.
        postgres: None with Raft.
    """

    node_id: str
    cluster_name: str
    leader_id: str
    leader_grpc_address: str
    revision: int
    name_count: int
    response_time_ms_mean: float
    error_rate: float
    region: str
    version: str
    uptime: timedelta = timedelta()
    warnings: tuple[str, ...] = ()
    watchers: int = 0
    serving: bool = True
    cluster_id: str = ""
    predecessor_ids: tuple[str, ...] = ()
    damaged: bool = False
    has_erased_data: bool = False
    closure: Closure | None = None
    claim_count: int = 0
    shared_count: int = 0
    replication_delay_ms: float = 0.0
    oldest_claim_age: timedelta | None = None
    busy: float = 0.0
    has_backup: bool = False
    backup_age: timedelta | None = None
    disk_free_bytes: int | None = None
    certificate_expire_time: datetime | None = None
    time: datetime | None = None
    time_offset: timedelta | None = None
    time_last_set: datetime | None = None
    raft: RaftStatus | None = None
    postgres: PostgresStatus | None = None

    def require_raft(self) -> RaftStatus:
        """Returns `raft`. Raises `InvalidRequest` if the node runs on PostgreSQL."""
        if self.raft is None:
            raise InvalidRequest(
                "this registry does not run on Raft, so it has no members; on PostgreSQL, just "
                "start or stop nodes"
            )
        return self.raft


@value
class EndpointStatus:
    """The status of the node at an endpoint, or the error."""

    endpoint: str
    node: NodeStatus | None
    error: NamestoreError | None


def status_from(message: cluster_pb2.StatusResponse) -> NodeStatus:
    """Converts the status of a node."""
    fields = _status_fields(message)
    return NodeStatus(serving=not fields.pop("not_serving"), **fields)


def members_from(messages: Iterable[cluster_pb2.Member]) -> tuple[MemberState, ...]:
    """Converts the members of a cluster."""
    return tuple(map(_status_part, messages))


def _status_fields(message: Message) -> dict[str, Any]:
    """Converts all fields that are present. The message and its type use the same names."""
    return {
        field.name: _status_part(getattr(message, field.name))
        for field in message.DESCRIPTOR.fields
        if not field.has_presence or message.HasField(field.name)
    }


def _status_part(part: Any) -> Any:
    match part:
        case str() | int() | float():
            return part
        case Timestamp():
            return time_from(part)
        case Duration():
            return part.ToTimedelta()
        case cluster_pb2.RaftStatus():
            role = _known(cluster_pb2.Role, part.role, NodeRole.UNKNOWN)
            return RaftStatus(**_status_fields(part) | {"role": role})
        case Message():
            return _STATUS_PARTS[type(part)](**_status_fields(part))
        case _:
            return tuple(map(_status_part, part))


_STATUS_PARTS: dict[type[Message], type] = {
    cluster_pb2.PeerStatus: PeerState,
    cluster_pb2.Member: MemberState,
    cluster_pb2.Closure: Closure,
    cluster_pb2.PostgresStatus: PostgresStatus,
}
