"""Validates the messages of a session, and converts them to calls.

Registrations and look-ups come in columns, which become one call of the node. If a value in a
column may be invalid, its call becomes a single call, so that its error affects no other call.
"""

from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

from namestore.api.columns import ttl_fields, without
from namestore.api.limits import BATCH_REQUESTS_MAX, REQUEST_ID_BYTES_MAX
from namestore.api.methods import METHODS
from namestore.errors import InvalidRequest
from namestore.server.core.commands import (
    PAYLOAD_BYTES_MAX,
    PERIOD_MS_MAX,
    PERMANENT,
    Mode,
    Register,
    subset,
)
from namestore.server.rpc.field_checks import OWNER_CHARS_MAX, normalized_names, written_spellings
from namestore.v1 import registry_pb2 as pb
from namestore.v1 import session_pb2


def calls_in(request: session_pb2.SessionRequest) -> int:
    """Returns the number of calls in a message of a session."""
    return len(request.items) + len(request.registers.ids) + len(request.lookups.ids)


def check_columns(request: session_pb2.SessionRequest) -> None:
    """Raises `InvalidRequest` if columns differ in length or are too long."""
    registers, lookups = request.registers, request.lookups
    required = (registers.names, registers.owners, registers.request_ids)
    optional: Sequence[Sequence[object]] = (registers.payloads, registers.ttls_ms)
    _check_lengths("registers", registers.ids, *required, *filter(None, optional))
    _check_lengths("lookups", lookups.ids, lookups.names)
    if registers.ttls_ms and min(registers.ttls_ms) < PERMANENT:
        raise InvalidRequest("ttls_ms must be -1 (permanent), 0 or more", field="registers")


class SingleCall(NamedTuple):
    """A single call of a session.

    Attributes:
        kind: Name of the unary call, such as "register". Empty: missing or unknown.
        names: How much of its session's window it takes.
        item: The item that contains the call. None: the call came in columns.
    """

    its_id: int
    timeout_ms: int
    kind: str
    request: Any
    names: int = 1
    item: session_pb2.SessionRequest.Item | None = None


def single_calls(request: session_pb2.SessionRequest) -> list[SingleCall]:
    """Returns all calls of a message. `check_columns` must have accepted it."""
    return [
        *item_calls(request),
        *register_calls(request.registers, range(len(request.registers.ids))),
        *lookup_calls(request.lookups, range(len(request.lookups.ids))),
    ]


def item_calls(request: session_pb2.SessionRequest) -> list[SingleCall]:
    """Returns the calls that are items of a message."""
    calls = []
    for item in request.items:
        kind = item.WhichOneof("call") or ""
        call: Any = getattr(item, kind, None)
        # A larger call is invalid. Its error must say so, and not that the window is full.
        names = min(METHODS[type(call)].names_in(call), BATCH_REQUESTS_MAX) if kind else 1
        calls.append(SingleCall(item.id, item.timeout_ms, kind, call, names, item))
    return calls


def register_calls(
    registers: session_pb2.SessionRequest.Registers, places: Iterable[int]
) -> list[SingleCall]:
    """Converts the registrations at some positions of the columns to single calls."""
    calls = []
    for place in places:
        wanted = pb.RegisterRequest(
            name=registers.names[place],
            owner=registers.owners[place],
            request_id=registers.request_ids[place],
            payload=registers.payloads[place] if registers.payloads else b"",
            **ttl_fields(registers.ttls_ms[place] if registers.ttls_ms else PERMANENT),
        )
        calls.append(SingleCall(registers.ids[place], registers.timeout_ms, "register", wanted))
    return calls


def lookup_calls(
    lookups: session_pb2.SessionRequest.Lookups, places: Iterable[int]
) -> list[SingleCall]:
    """Converts the look-ups at some positions of the columns to single calls."""
    return [
        SingleCall(
            lookups.ids[place],
            lookups.timeout_ms,
            "lookup",
            pb.LookupRequest(name=lookups.names[place], **freshness_fields(lookups)),
        )
        for place in places
    ]


def _check_lengths(field: str, ids: Sequence[int], *columns: Sequence[object]) -> None:
    if not {len(ids)}.issuperset(map(len, columns)):
        raise InvalidRequest(f"the columns of {field} have different lengths", field=field)
    if len(ids) > BATCH_REQUESTS_MAX:
        raise InvalidRequest(
            f"{field} has {len(ids)} calls; a message can have at most {BATCH_REQUESTS_MAX}",
            field=field,
        )


def register_columns(
    registers: session_pb2.SessionRequest.Registers,
) -> tuple[Register | None, Sequence[int]]:
    """Converts registrations in columns to a command.

    Returns:
        The command, or None if it would have no names. Then the positions of the calls that it
        leaves out because a value may be invalid; pass these to `register_calls`.
    """
    written, owners = tuple(registers.names), tuple(registers.owners)
    request_ids, payloads = tuple(registers.request_ids), tuple(registers.payloads)
    names, left_out = normalized_names(written)
    for column, length_min, length_max in (
        (owners, 0, OWNER_CHARS_MAX),
        (payloads, 0, PAYLOAD_BYTES_MAX),
        (request_ids, 1, REQUEST_ID_BYTES_MAX),
    ):
        allowed = range(length_min, length_max + 1)
        if not all(length in allowed for length in set(map(len, column))):
            left_out |= {place for place, value in enumerate(column) if len(value) not in allowed}
    if len(left_out) == len(names):
        return None, sorted(left_out)
    ttls_ms = tuple([min(ttl, PERIOD_MS_MAX) for ttl in registers.ttls_ms])
    command = Register(
        tuple(names),
        Mode.INDEPENDENT,
        request_ids,
        owners,
        payloads,
        written_spellings(names, written),
        ttls_ms,
    )
    return subset(command, without(range(len(names)), left_out)), sorted(left_out)


def lookup_columns(
    lookups: session_pb2.SessionRequest.Lookups,
) -> tuple[Sequence[str], Sequence[int]]:
    """Returns the valid names of look-ups in columns, in NFC.

    The second result is the positions of the other calls; pass these to `lookup_calls`.
    """
    names, invalid = normalized_names(list(lookups.names))
    return without(names, invalid), sorted(invalid)


def freshness_fields(lookups: session_pb2.SessionRequest.Lookups) -> dict[str, Any]:
    """Returns the fields that give another request the freshness of these look-ups."""
    return {
        "consistency": lookups.consistency,
        "min_revision": lookups.min_revision,
        "max_staleness": lookups.max_staleness if lookups.HasField("max_staleness") else None,
    }
