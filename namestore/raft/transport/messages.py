"""The messages between nodes: frames, the table of message types, and the greeting.

A message is a dict with a `type`. On the wire it is a frame: four bytes of length (big-endian), a
msgpack array with the code of the type and the fields in the table's order, and the array's CRC-32,
because TCP's own checksum has only 16 bits. Values are integers, booleans, text, bytes and lists of
them. Decoding never calls, imports or constructs anything by name.

Invariants: for any bytes, `decode` either returns exactly the fields of one type, valid and within
their limits, or raises `MalformedMessage`. Memory use depends on the bytes received, never on a
declared length.
"""

from __future__ import annotations

import random
import struct
from collections.abc import Mapping, Sequence
from operator import itemgetter
from types import GenericAlias
from typing import Annotated, Any, Literal, NamedTuple
from zlib import crc32

from msgspec import Meta, MsgspecError, Struct
from msgspec.msgpack import Decoder, Encoder

HEADER = struct.Struct(">I")
_CHECKSUM = struct.Struct(">I")
# Enough for a greeting or refusal. Peers whose greeting is not accepted yet cannot send more.
GREETING_BYTES_MAX = 4 * 1024
# The beginnings of TLS handshake and alert records. As a frame length they exceed any limit.
_TLS_BEGINNINGS = (b"\x16\x03", b"\x15\x03")


class MalformedFrame(ValueError):
    """The stream is not a sequence of frames."""


def frame(body: bytes) -> bytes:
    """Adds the length before a body, and its checksum after it."""
    return HEADER.pack(len(body)) + body + _CHECKSUM.pack(crc32(body))


class FrameReader:
    """Splits a stream of bytes into frames.

    Attributes:
        body_bytes_max: The size limit for a body; raised once the peer's greeting is accepted.
        held: The bytes that have not been returned yet. Read-only.
    """

    def __init__(self, body_bytes_max: int = GREETING_BYTES_MAX) -> None:
        self.body_bytes_max = body_bytes_max
        self.held = bytearray()

    def __len__(self) -> int:
        """The number of bytes that have not been returned yet."""
        return len(self.held)

    def feed(self, data: bytes | memoryview) -> None:
        """Appends a copy of the next bytes of the stream."""
        self.held += data

    def clear(self) -> None:
        """Discards the bytes that have not been returned yet."""
        self.held.clear()

    @property
    def has_frame(self) -> bool:
        """Whether `next_frame` would return a body or raise."""
        buffer = self.held
        if len(buffer) < HEADER.size:
            return False
        (length,) = HEADER.unpack_from(buffer)
        end = HEADER.size + length + _CHECKSUM.size
        return not 0 < length <= self.body_bytes_max or len(buffer) >= end

    def next_frame(self) -> bytes | None:
        """The body of the next frame, or None if the frame is incomplete.

        Raises:
            MalformedFrame: The declared length is zero or exceeds `body_bytes_max`, or the body
                does not match its checksum.
        """
        buffer = self.held
        if len(buffer) < HEADER.size:
            return None
        (length,) = HEADER.unpack_from(buffer)
        if not 0 < length <= self.body_bytes_max:
            if bytes(buffer[:2]) in _TLS_BEGINNINGS:
                raise MalformedFrame("TLS is spoken there, and none here")
            raise MalformedFrame(f"a frame of {length} bytes; 1 to {self.body_bytes_max} are taken")
        end = HEADER.size + length
        if len(buffer) < end + _CHECKSUM.size:
            return None
        body = bytes(memoryview(buffer)[HEADER.size : end])
        (checksum,) = _CHECKSUM.unpack_from(buffer, end)
        if crc32(body) != checksum:
            raise MalformedFrame("a message was damaged on its way")
        del buffer[: end + _CHECKSUM.size]
        return body


LIST_ITEMS_MAX = 16_384

Message = dict[str, Any]
# The msgspec type of a field, with its limits.
Kind = Any

_encode = Encoder().encode


class MalformedMessage(ValueError):
    """The bytes or dict are not a message of the schema. Never leaves `namestore.raft`."""


class MessageType(NamedTuple):
    """One row of the table. The code, 0 to 127, is on the wire: never reuse or redefine one."""

    code: int
    name: str
    fields: tuple[tuple[str, Kind], ...]


UINT: Kind = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
U32: Kind = Annotated[int, Meta(ge=0, le=(1 << 32) - 1)]
BOOL: Kind = bool


def blob(bytes_max: int, bytes_min: int = 0) -> Kind:
    """Bytes with a length from `bytes_min` to `bytes_max`."""
    return Annotated[bytes, Meta(min_length=bytes_min, max_length=bytes_max)]


def text(characters_max: int) -> Kind:
    """Text with at most `characters_max` code points."""
    return Annotated[str, Meta(max_length=characters_max)]


def text_like(pattern: str) -> Kind:
    """Text that contains a match of a regular expression."""
    return Annotated[str, Meta(pattern=pattern)]


def list_of(item: Kind, items_max: int = LIST_ITEMS_MAX) -> Kind:
    """A list of at most `items_max` values of one kind."""
    return Annotated[list[item], Meta(max_length=items_max)]


def row_of(*kinds: Kind) -> Kind:
    """A tuple of exactly these types, in this order."""
    return GenericAlias(tuple, kinds)


class _Row:
    """A `MessageType` with its prepared encoder and decoder."""

    __slots__ = ("_decode", "code", "keys", "name", "values_of")

    def __init__(self, row: MessageType) -> None:
        self.code = row.code
        self.name = row.name
        self.keys = ("type", *(name for name, _ in row.fields))
        # Together with the type there are at least two keys, so the itemgetter returns a tuple.
        self.values_of = itemgetter(*self.keys) if row.fields else None
        kinds = (Literal[row.code], *(kind for _, kind in row.fields))
        self._decode = Decoder(GenericAlias(tuple, kinds)).decode

    def read(self, body: bytes) -> tuple[Any, ...]:
        """Decodes the code and the fields. Raises MalformedMessage for the first invalid field."""
        try:
            fields: tuple[Any, ...] = self._decode(body)
            return fields
        except (MsgspecError, UnicodeDecodeError) as error:  # UnicodeDecodeError: msgspec < 0.23
            told = str(error)
            for place, name in enumerate(self.keys):
                told = told.replace(f"`$[{place}]", f"`{name}")
            raise MalformedMessage(f"{self.name}: {told}") from error


class Schema:
    """The message types that are allowed in one situation, with their encoding.

    Args:
        rows: The table of types. Codes and names must be unique.
        body_bytes_max: The size limit for a body, in both directions.
    """

    def __init__(self, rows: Sequence[MessageType], body_bytes_max: int) -> None:
        self.body_bytes_max = body_bytes_max
        self._by_name = {row.name: _Row(row) for row in rows}
        self._by_code = {row.code: row for row in self._by_name.values()}
        if not len(self._by_name) == len(self._by_code) == len(rows):
            raise ValueError("two rows of a message table share a code or a name")

    def encode(self, message: Mapping[str, Any]) -> bytes:
        """Encodes a message.

        Raises:
            MalformedMessage: The type is unknown, a field is missing, unknown or invalid, or the
                message is too long.
        """
        row = self._by_name.get(message.get("type", ""))
        if row is None:
            raise MalformedMessage(f"no message type {message.get('type')!r} here")
        try:
            values = () if row.values_of is None else row.values_of(message)[1:]
        except KeyError as missing:
            raise MalformedMessage(f"{row.name}: field {missing} is missing") from missing
        if len(message) != len(row.keys):
            extra = sorted(map(str, set(message) - set(row.keys)))
            raise MalformedMessage(f"{row.name}: unknown fields {', '.join(extra)}")
        try:
            body = _encode((row.code, *values))
        except (ValueError, TypeError, OverflowError) as error:  # for example a lone surrogate
            raise MalformedMessage(f"{row.name}: {error}") from error
        if len(body) > self.body_bytes_max:
            raise MalformedMessage(
                f"{row.name}: {len(body)} bytes, at most {self.body_bytes_max} may be sent"
            )
        row.read(body)
        return body

    def decode(self, body: bytes) -> Message:
        """Decodes a message from untrusted bytes.

        Raises:
            MalformedMessage: The bytes are not exactly one message of this schema.
        """
        if len(body) > self.body_bytes_max:
            raise MalformedMessage(f"{len(body)} bytes, at most {self.body_bytes_max} are taken")
        # The header of an array with up to 15 fields takes one byte, so the code is the second.
        code = body[1] if len(body) > 1 else -1
        row = self._by_code.get(code)
        if row is None:
            raise MalformedMessage(f"no message type {code} here")
        message = dict(zip(row.keys, row.read(body), strict=True))
        message["type"] = row.name
        return message


# The largest body between two nodes: many times the configured limit for a log entry.
MESSAGE_BYTES_MAX = 16 * 1024 * 1024

# The limit for an admin request or its answer, which can contain a whole membership.
ADMIN_BYTES_MAX = 256 * 1024

# Commands, decisions and log entries are never empty.
_COMMAND = blob(MESSAGE_BYTES_MAX, bytes_min=1)
_SNAPSHOT_ID = blob(64, bytes_min=1)
_FILES_MAX = 4096


# The names of RocksDB's files. The receiver joins them to a directory, which they must not leave.
_FILE_NAME = text_like(r"\A(?!\.{1,2}\Z)[-.0-9A-Za-z_]{1,255}\Z")

_FORWARD = (("request", UINT), ("timeout_ms", UINT), ("commands", list_of(_COMMAND)))
_FORWARD_RESULT = (("request", UINT), ("status", UINT), ("decisions", list_of(_COMMAND)))
# The name of the step, its beginning and its end, in microseconds since the commands arrived.
_STEP = row_of(text(32), UINT, UINT)

# The indexes of the entries in `append_entries` are implicit: prev_index + 1, prev_index + 2, …
RAFT_ROWS = (
    MessageType(
        16,
        "request_vote",
        (
            ("term", UINT),
            ("last_log_index", UINT),
            ("last_log_term", UINT),
            ("pre_vote", BOOL),
            ("transfer", BOOL),
        ),
    ),
    MessageType(17, "vote_result", (("term", UINT), ("granted", BOOL), ("pre_vote", BOOL))),
    MessageType(
        18,
        "append_entries",
        (
            ("term", UINT),
            ("prev_index", UINT),
            ("prev_term", UINT),
            ("commit_index", UINT),
            ("read_round", UINT),
            ("entries", list_of(row_of(UINT, _COMMAND))),
        ),
    ),
    MessageType(
        19,
        "append_result",
        (
            ("term", UINT),
            ("success", BOOL),
            ("index", UINT),
            ("hint_index", UINT),
            ("hint_term", UINT),
            ("read_round", UINT),
            ("clock_ms", UINT),
        ),
    ),
    MessageType(20, "timeout_now", (("term", UINT),)),
    MessageType(21, "forward", _FORWARD),
    MessageType(22, "forward_result", _FORWARD_RESULT),
    MessageType(23, "read_index", (("request", UINT),)),
    MessageType(
        24,
        "read_index_result",
        (("request", UINT), ("term", UINT), ("status", UINT), ("index", UINT)),
    ),
    MessageType(
        25,
        "snapshot_offer",
        (
            ("term", UINT),
            ("snapshot_id", _SNAPSHOT_ID),
            ("last_index", UINT),
            ("last_term", UINT),
            ("files", list_of(row_of(_FILE_NAME, UINT, blob(32, bytes_min=32)), _FILES_MAX)),
        ),
    ),
    MessageType(
        26,
        "snapshot_fetch",
        (
            ("term", UINT),
            ("snapshot_id", _SNAPSHOT_ID),
            ("file", UINT),
            ("offset", UINT),
            ("length", UINT),
        ),
    ),
    MessageType(
        27,
        "snapshot_chunk",
        (
            ("term", UINT),
            ("snapshot_id", _SNAPSHOT_ID),
            ("file", UINT),
            ("offset", UINT),
            ("data", blob(MESSAGE_BYTES_MAX)),
            ("crc", U32),
        ),
    ),
    MessageType(
        28,
        "snapshot_result",
        (
            ("term", UINT),
            ("snapshot_id", _SNAPSHOT_ID),
            ("last_index", UINT),
            ("installed", BOOL),
        ),
    ),
    MessageType(29, "snapshot_damaged", (("snapshot_id", _SNAPSHOT_ID),)),
    MessageType(
        30,
        "admin_request",
        (
            ("request", UINT),
            ("timeout_ms", UINT),
            ("known_index", UINT),
            ("body", blob(ADMIN_BYTES_MAX)),
        ),
    ),
    MessageType(31, "admin_result", (("request", UINT), ("body", blob(ADMIN_BYTES_MAX)))),
    # Only for nodes whose greeting has `Hello.traces`.
    MessageType(32, "forward_traced", _FORWARD),
    MessageType(
        33,
        "forward_traced_result",
        (*_FORWARD_RESULT, ("took_us", UINT), ("steps", list_of(_STEP, 16))),
    ),
    MessageType(34, "non_member", (("node_id", text(256)), ("raft_address", text(300)))),
)

_SCHEMA = Schema(RAFT_ROWS, MESSAGE_BYTES_MAX)


def encode(message: Mapping[str, Any]) -> bytes:
    """Encodes a Raft message. Equal messages have equal bytes.

    Raises:
        MalformedMessage: The fields do not match the type, or exceed MESSAGE_BYTES_MAX.
    """
    return _SCHEMA.encode(message)


def decode(body: bytes) -> Message:
    """Decodes a Raft message from untrusted bytes.

    Raises:
        MalformedMessage: The bytes are not exactly one valid message.
    """
    return _SCHEMA.decode(body)


REASON_CHARACTERS_MAX = 500

_Count = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
_Name = Annotated[str, Meta(max_length=256)]
_Hex = Annotated[str, Meta(max_length=64)]
_Address = Annotated[str, Meta(max_length=300)]
_Reason = Annotated[str, Meta(max_length=REASON_CHARACTERS_MAX)]


class Hello(Struct, frozen=True, array_like=True, tag=1):
    """The greeting: the identity of a node, and the formats that it can read.

    Nodes of different releases exchange greetings. New fields are therefore appended with a
    default, and nodes ignore fields that they do not know.

    Attributes:
        format_min: The oldest format that the node can read; see `membership.Membership.format`.
        format_max: The newest format that the node can read.
        cluster_name: The cluster name from the node's configuration.
        cluster_id: Hexadecimal; empty while the node does not know it.
        node_id: The id of the node. With TLS, its certificate must contain the same id.
        incarnation: The random id of the node's data directory, hexadecimal.
        fresh: Whether the node's log is empty.
        raft_address: The node's host:port, from its own configuration.
        membership_index: The log index of the newest committed membership that the node knows, if
            it is a voter in it; otherwise 0.
        founders: A digest of the members in the configuration; see `bootstrap.founders_in`.
        traces: Whether the node understands `forward_traced`.
    """

    format_min: _Count
    format_max: _Count
    cluster_name: _Name
    cluster_id: _Hex
    node_id: _Name
    incarnation: _Hex
    fresh: bool
    raft_address: _Address = ""
    membership_index: _Count = 0
    founders: _Hex = ""
    traces: bool = False


class Refused(Struct, frozen=True, array_like=True, tag=2):
    """The answer to a greeting that was refused."""

    reason: _Reason


_decode_greeting = Decoder(Hello | Refused).decode

# The codes 1 to 15 are for the connection itself; 1 and 2 are `Hello` and `Refused`.
_REFUSED = MessageType(2, "refused", (("reason", text(REASON_CHARACTERS_MAX)),))
_PING = MessageType(3, "ping", ())
_PONG = MessageType(4, "pong", ())

# The messages that the dialing side and the accepting side may receive after the greeting.
DIALED = Schema((_PONG, _REFUSED), GREETING_BYTES_MAX)
ACCEPTED = Schema((_PING, _REFUSED, *RAFT_ROWS), MESSAGE_BYTES_MAX)

PING_FRAME = frame(ACCEPTED.encode({"type": "ping"}))
PONG_FRAME = frame(DIALED.encode({"type": "pong"}))


def greeting_frame(greeting: Hello | Refused) -> bytes:
    """Encodes a greeting or a refusal as a frame."""
    return frame(_encode(greeting))


def decode_greeting(body: bytes) -> Hello | Refused:
    """Decodes the first message of a connection from untrusted bytes.

    Raises:
        MalformedMessage: The bytes are neither a greeting nor a refusal.
    """
    try:
        return _decode_greeting(body)
    except (MsgspecError, UnicodeDecodeError) as error:  # UnicodeDecodeError: msgspec < 0.23
        raise MalformedMessage(f"greeting: {error}") from error


def refusal_frame(reason: str) -> bytes:
    """Encodes the reason for a refusal as a frame, shortened if needed."""
    return greeting_frame(Refused(printable(reason)))


def printable(reason: str) -> str:
    """Makes a text from a peer or a library safe to log: one line without control characters."""
    words = "".join(c if c.isprintable() else "?" for c in reason[:REASON_CHARACTERS_MAX])
    return words.encode("utf-8", "replace").decode("utf-8")


# The `status` of forward_result and read_index_result.
DECIDED, NOT_LEADING, OVERLOADED, LOST, MALFORMED = range(5)
# The number of other nodes' requests that are remembered, to detect repeated ones.
_REPEATS_KNOWN = 4096


class RequestNumbers:
    """Numbers this node's requests to other nodes, and detects repeated requests of theirs.

    The numbers start at a random value in each process, so an answer meant for an earlier process
    matches no request.
    """

    def __init__(self, rng: random.Random) -> None:
        self._last = rng.getrandbits(62)
        self._seen: dict[tuple[str, int], None] = {}

    def next(self) -> int:
        """The number of a new request."""
        self._last = (self._last + 1) % (1 << 63)
        return self._last

    def is_repeated(self, peer: str, number: int) -> bool:
        """Whether this request has arrived before. Remembers it."""
        if (peer, number) in self._seen:
            return True
        self._seen[(peer, number)] = None
        if len(self._seen) > _REPEATS_KNOWN:
            del self._seen[next(iter(self._seen))]
        return False
