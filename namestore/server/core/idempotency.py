"""Idempotency: a repeated request gets its first answer.

A granted register is remembered by the record of its name while the holding lasts, which costs
nothing extra. The outcome table keeps all other outcomes, and those of registers whose holding has
ended, for at least `retention.OUTCOME_RETENTION_MS`.

A request is identified by its request id and a fingerprint of what its caller asked for. Changes of
a policy or of the holding therefore do not matter. Neither do the caller's name and rights: an
application may retry with a new token or certificate, and a refusal would hide that its request was
applied. The change stays attributed to the first caller.

Request ids are unique within a namespace. So callers with rights for other namespaces cannot use
them up, even if they can guess them.

Invariants: a late duplicate of a request never takes effect a second time. Every outcome in the
table is also listed under the time of its log entry, where `retention` finds it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b

from msgspec.structs import astuple, replace

from namestore.server.core import keys
from namestore.server.core.commands import (
    ALL_RIGHTS,
    PERMANENT,
    Candidate,
    Claim,
    Command,
    Erase,
    OtherClaim,
    OwnerCommand,
    PutNamespace,
    Register,
    Rename,
    RequestedName,
    claim_request_id,
    with_parts,
)
from namestore.server.core.keys import ScopedId, scoped_id
from namestore.server.core.transaction import Transaction
from namestore.server.core.values import Decision, Outcome, Record, Value, Verdict, decoder, encode

# These verdicts concern a single attempt, not the request.
_NOT_REMEMBERED = (Verdict.POLICY_CHANGED, Verdict.REQUEST_ID_REUSED, Verdict.POLICY_BUSY)

# From this many request ids on, one scan is cheaper than single look-ups.
SCAN_MIN = 32
_PLACE_BYTES = 2


class Remembered(Value, frozen=True):
    """An entry of the outcome table.

    Attributes:
        asked: The fingerprint of the request; empty if its owner was erased, so that no repeated
            request matches it.
        outcome: The answer. If it is GRANTED, the record is the holding's last one; see
            `_first_answer`.
    """

    asked: bytes
    outcome: Outcome


decode_remembered: Callable[[bytes], Remembered] = decoder(Remembered, "a remembered outcome")

# The fields that a register and its record share.
_SHARED = tuple(
    field for field in Record.__struct_fields__ if field in RequestedName.__struct_fields__
)


def id_of(command: Command) -> ScopedId:
    """The id of a command that has one request id.

    A rename belongs to the namespace of its new name, whose record remembers it. The node's own
    commands belong to none.
    """
    name = ""
    if isinstance(command, OwnerCommand):
        name = command.to_name if isinstance(command, Rename) else command.name
    elif isinstance(command, PutNamespace | Erase):
        name = command.namespace
    return scoped_id(command.request_id, name)  # type: ignore[attr-defined]


def ids_of(command: Command) -> list[ScopedId]:
    """The id under which each outcome of a command is remembered. Not for a register."""
    if isinstance(command, Claim):
        return [scoped_id(claim_request_id(each.claim_id), "") for each in command.parts]
    return [id_of(command)]


def asked_by(wanted: RequestedName) -> bytes:
    """The fingerprint of a register request. A record must be able to reproduce it."""
    name = wanted.display_name
    return _fingerprint(
        replace(
            wanted,
            name=name,
            written="",
            judgements=(),
            by="",
            adopted=False,
            may_override=False,
            identity="",
            is_allowed=True,
        )
    )


def asked_for(record: Record) -> bytes:
    """The fingerprint of the request that created this holding."""
    wanted = {field: getattr(record, field) for field in _SHARED}
    return record.fingerprint or asked_by(RequestedName(**wanted))


def asked_by_command(command: Command) -> bytes:
    """The fingerprint of any other command, with names as the caller wrote them."""
    if isinstance(command, OwnerCommand):
        written = command.written or command.name
        command = replace(
            command, name=written, written="", policy_version=0, by="", reach=ALL_RIGHTS
        )
        if isinstance(command, Rename):
            to_name = command.to_written or command.to_name
            command = replace(command, to_name=to_name, to_written="", judgements=())
    elif isinstance(command, Claim):
        parts = [_as_written(each) for each in command.parts]
        command = replace(with_parts(parts), identity="", by="", reach=ALL_RIGHTS)
    elif isinstance(command, PutNamespace):
        command = replace(command, by="", needs_aliases=False)
    elif isinstance(command, Erase):
        command = replace(command, rows=(), by="")
    return _fingerprint(command)


def _as_written(claim: Claim | OtherClaim) -> Claim | OtherClaim:
    return replace(
        claim,
        candidates=tuple(Candidate(each.written or each.name) for each in claim.candidates),
        old_name=claim.old_written or claim.old_name,
        old_written="",
        policy_version=0,
    )


def _fingerprint(asked: Command | RequestedName) -> bytes:
    """Hashes a request without its last fields as far as they have their defaults.

    So a field that a later release adds does not change the fingerprints of requests without it.
    """
    values, defaults = list(astuple(asked)), list(asked.__struct_defaults__)
    while defaults and values[-1] == defaults.pop():
        values.pop()
    return blake2b(encode((asked.__struct_config__.tag, *values)), digest_size=8).digest()


# -- storing outcomes ---------------------------------------------------------------------------


def remember(txn: Transaction, request: ScopedId, asked: bytes, outcome: Outcome) -> None:
    """Stores the answer to a request in the outcome table, unless it concerns only the attempt."""
    if outcome.verdict not in _NOT_REMEMBERED:
        if outcome.record is not None and outcome.record.shared_with:
            outcome = replace(outcome, record=outcome.record.alone)
        txn.put(keys.outcome_key(request), encode(Remembered(asked, outcome)))
        txn.remembered.append(request)


def remember_refusal(txn: Transaction, wanted: RequestedName, outcome: Outcome) -> None:
    """Stores the answer to a register that was not granted."""
    remember(txn, scoped_id(wanted.request_id, wanted.name), asked_by(wanted), outcome)


def remember_holding(txn: Transaction, record: Record) -> None:
    """Stores the request that created a holding. Called at its end, as the record goes away."""
    request = scoped_id(record.request_id, record.name)
    if record.request_id and txn.get(keys.outcome_key(request)) is None:
        granted = Outcome(Verdict.GRANTED, record.create_revision, record)
        remember(txn, request, asked_for(record), granted)


# -- recognizing repeated requests --------------------------------------------------------------


def answer_to_command(txn: Transaction, request: ScopedId, asked: bytes) -> Outcome | None:
    """The earlier answer to a command other than a register, or None if the command is new."""
    data = txn.get(keys.outcome_key(request))
    if data is None:
        return None
    known = decode_remembered(data)
    if known.asked != asked:
        return Outcome(Verdict.REQUEST_ID_REUSED, txn.revision)
    # Once the rename itself is forgotten, the holding that it created is remembered as granted.
    renamed = known.outcome.verdict is Verdict.GRANTED
    return replace(known.outcome, verdict=Verdict.RENAMED) if renamed else known.outcome


def answers_to(txn: Transaction, requests: Sequence[ScopedId], asked: bytes) -> Decision | None:
    """Like `answer_to_command`, for all `ids_of` a command. None may have had another use."""
    known = [answer for request in requests if (answer := answer_to_command(txn, request, asked))]
    if not known:
        return None
    reused = Outcome(Verdict.REQUEST_ID_REUSED, txn.revision)
    return (reused,) * len(requests) if len(known) < len(requests) or reused in known else (*known,)


def answer_to_register(
    txn: Transaction, wanted: RequestedName, holder: Record | None
) -> Outcome | None:
    """The earlier answer to a register, or None if the request is new.

    Args:
        txn: The transaction of the log entry.
        wanted: The request.
        holder: The current record of the name, if it is held.
    """
    data = txn.get(keys.outcome_key(scoped_id(wanted.request_id, wanted.name)))
    holds = holder is not None and holder.request_id == wanted.request_id
    if data is None and not holds:
        return None
    asked = asked_by(wanted)
    if data is not None:
        known = decode_remembered(data)
        if known.asked == asked:
            return _first_answer(known.outcome, wanted)
    if holder is not None and holds and asked_for(holder) == asked:
        granted = Outcome(Verdict.GRANTED, holder.create_revision, holder)
        return _first_answer(granted, wanted)
    return Outcome(Verdict.REQUEST_ID_REUSED, txn.revision)


def _first_answer(outcome: Outcome, wanted: RequestedName) -> Outcome:
    """Restores the record of a grant as it was then, from the repeated request."""
    record = outcome.record
    if outcome.verdict is not Verdict.GRANTED or record is None:
        return outcome
    written = "" if wanted.display_name == record.name else wanted.display_name
    as_stored = replace(wanted, name=record.name, written=written, adopted=record.adopted)
    first = granted_record(
        as_stored, record.create_revision, record.create_time_ms, record.granted_until_ms
    )
    return replace(outcome, record=first)


def are_new(txn: Transaction, command: Register) -> bool:
    """Whether the outcome table has none of these requests. May return False in error."""
    request_ids = command.request_ids
    places = keys.outcome_keys(request_ids, command.names)
    if len(places) >= SCAN_MIN:
        # The ids of a batch differ only in their last bytes: one scan of their prefix finds any.
        shared = min(request_ids)[:-_PLACE_BYTES]
        if max(request_ids)[:-_PLACE_BYTES] == shared and txn.are_unread(places):
            prefix = keys.OUTCOME_PREFIX + shared
            return next(iter(txn.scan_beneath(prefix, prefix)), None) is None
    return txn.get_many(places).count(None) == len(places)


def granted_record(wanted: RequestedName, revision: int, time_ms: int, until_ms: int) -> Record:
    """Creates the record of a granted name.

    Args:
        wanted: The request.
        revision: The revision of the grant.
        time_ms: The log time of the grant.
        until_ms: The log time at which the name expires; 0 means never.
    """
    return Record(
        **{field: getattr(wanted, field) for field in _SHARED},
        create_revision=revision,
        mod_revision=revision,
        create_time_ms=time_ms,
        expire_time_ms=until_ms,
        granted_until_ms=until_ms,
        fingerprint=b"" if wanted.ttl_ms == PERMANENT else asked_by(wanted),
    )
