"""The messages between nodes, and their encoding.

A message is a msgpack array: its tag, then its fields in order. Never reuse or redefine a tag.
Decoding never calls, imports or constructs anything by name.

Invariant: for any bytes, a decoder either returns one message whose fields are valid and within
their limits, or raises `MalformedMessage`.
"""

import random
from collections.abc import Callable, Sequence
from enum import IntEnum
from typing import Annotated

from msgspec import Meta, MsgspecError, Struct
from msgspec.msgpack import Decoder, Encoder

# The largest message: many times the configured limit for a log entry.
MESSAGE_BYTES_MAX = 16 * 1024 * 1024
LIST_ITEMS_MAX = 16_384
REASON_CHARACTERS_MAX = 500
PREDECESSORS_MAX = 32
# The number of other nodes' requests that are remembered, to detect repeated ones.
_REPEATS_KNOWN = 4096

_Uint = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
_Crc = Annotated[int, Meta(ge=0, le=(1 << 32) - 1)]
_Name = Annotated[str, Meta(max_length=256)]
_Hex = Annotated[str, Meta(max_length=64)]
_Address = Annotated[str, Meta(max_length=300)]
# Commands, decisions and log entries are never empty.
_Blob = Annotated[bytes, Meta(min_length=1)]
_Blobs = Annotated[list[_Blob], Meta(max_length=LIST_ITEMS_MAX)]
# An admin request or its answer, which can contain a whole membership.
_AdminBody = Annotated[bytes, Meta(max_length=256 * 1024)]
_SnapshotId = Annotated[bytes, Meta(min_length=1, max_length=64)]
_Checksum = Annotated[bytes, Meta(min_length=8, max_length=8)]
_Sha256 = Annotated[bytes, Meta(min_length=32, max_length=32)]
# The names of RocksDB's files. The receiver joins them to a directory, which they must not leave.
_FileName = Annotated[str, Meta(pattern=r"\A(?!\.{1,2}\Z)[-.0-9A-Za-z_]{1,255}\Z")]
# The name of a step, its beginning and its end, in microseconds since the commands arrived.
_Step = tuple[Annotated[str, Meta(max_length=32)], _Uint, _Uint]


class MalformedMessage(ValueError):
    """The bytes or fields are not a valid message. Never leaves `namestore.server.engines.raft`."""


class _Message(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The base of all messages."""


# -- the connection: tags 1 to 15 -----------------------------------------------------------------


class Hello(_Message, frozen=True, forbid_unknown_fields=False, tag=1):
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
        token_sha256: The hash of the node's token; see `engine.MemberTokens`.
        predecessors: See `membership.Membership`.
        format_preferred: See `settings.Formats`. 0: the node's release does not send it.
    """

    format_min: _Uint
    format_max: _Uint
    cluster_name: _Name
    cluster_id: _Hex
    node_id: _Name
    incarnation: _Hex
    fresh: bool
    raft_address: _Address = ""
    membership_index: _Uint = 0
    founders: _Hex = ""
    token_sha256: _Hex = ""
    predecessors: Annotated[tuple[_Hex, ...], Meta(max_length=PREDECESSORS_MAX)] = ()
    format_preferred: _Uint = 0

    @property
    def limit(self) -> int:
        """The newest format that the node lets its cluster write; see `formats`."""
        return self.format_preferred or self.format_max


class Rejection(_Message, frozen=True, forbid_unknown_fields=False, tag=2):
    """Refuses a peer, and closes the connection."""

    reason: Annotated[str, Meta(max_length=REASON_CHARACTERS_MAX)]


class Ping(_Message, frozen=True, tag=3):
    """Asks the accepting side of a connection whether it is alive."""


class Pong(_Message, frozen=True, tag=4):
    """The answer to `Ping`."""


# -- elections and replication (Raft paper, figure 2) ---------------------------------------------


class RequestVote(_Message, frozen=True, tag=16):
    """Asks for a vote.

    Attributes:
        pre_vote: Whether it only asks if the vote would be granted (thesis, 9.6).
        transfer: Whether the leader has asked for this election (thesis, 3.10).
    """

    term: _Uint
    last_log_index: _Uint
    last_log_term: _Uint
    pre_vote: bool
    transfer: bool


class VoteResult(_Message, frozen=True, tag=17):
    """The answer to `RequestVote`. `term` is the request's if granted, otherwise the voter's."""

    term: _Uint
    granted: bool
    pre_vote: bool


class AppendEntries(_Message, frozen=True, tag=18):
    """Replicates entries; without entries, it is a heartbeat.

    Attributes:
        read_round: The leader's latest round of confirming reads.
        entries: The term and the content of the entries from `prev_index + 1` on.
        reading_ms: The leader's reading of the log's clock; 0 if it has none yet.
    """

    term: _Uint
    prev_index: _Uint
    prev_term: _Uint
    commit_index: _Uint
    read_round: _Uint
    entries: Annotated[list[tuple[_Uint, _Blob]], Meta(max_length=LIST_ITEMS_MAX)]
    reading_ms: _Uint


class AppendResult(_Message, frozen=True, tag=19):
    """The answer to `AppendEntries`.

    Attributes:
        index: After a success, the last entry that matches the leader's log. Otherwise the
            rejected `prev_index`.
        hint_index: After a rejection, the follower's last entry that may match.
        hint_term: The term of that entry.
        read_round: The read round of the request.
        clock_ms: The follower's wall clock, in milliseconds since the epoch.
    """

    term: _Uint
    success: bool
    index: _Uint
    hint_index: _Uint
    hint_term: _Uint
    read_round: _Uint
    clock_ms: _Uint


class TimeoutNow(_Message, frozen=True, tag=20):
    """Makes the target of a leadership transfer start an election (thesis, 3.10)."""

    term: _Uint


# -- who is a member; see `trust` -----------------------------------------------------------------


class Removed(_Message, frozen=True, tag=32):
    """Answers a leaderless node that was removed as of this committed entry."""

    commit_term: _Uint
    commit_index: _Uint


class MembersRequest(_Message, frozen=True, tag=33):
    """Asks who the members are, because an unknown node has sent a message, or no leader has."""


class MembersResult(_Message, frozen=True, tag=34):
    """The answer to `MembersRequest`: the members in the log that ends with this entry."""

    last_log_term: _Uint
    last_log_index: _Uint
    node_ids: Annotated[list[_Name], Meta(max_length=64)]


# -- requests to the leader. `request` is a number from `RequestNumbers` --------------------------


class Status(IntEnum):
    """The outcome of a request to the leader."""

    DECIDED = 0
    NOT_LEADING = 1
    OVERLOADED = 2
    LOST = 3  # the commands may or may not be applied
    MALFORMED = 4


class Forward(_Message, frozen=True, tag=21):
    """Asks the leader to propose commands. If `traced` is set, the answer lists their steps."""

    request: _Uint
    timeout_ms: _Uint
    commands: _Blobs
    traced: bool


class ForwardResult(_Message, frozen=True, tag=22):
    """The answer to `Forward`.

    Attributes:
        decisions: One for each command, if they were decided.
        took_us: The time from the arrival of the commands to this answer, in microseconds.
        steps: The steps of traced commands.
    """

    request: _Uint
    status: Status
    decisions: _Blobs
    took_us: _Uint
    steps: Annotated[list[_Step], Meta(max_length=16)]


class ReadRequest(_Message, frozen=True, tag=23):
    """Asks the leader for the index that a linearizable read must wait for (thesis, 6.4).

    `term` is the sender's term after its reads arrived.
    """

    request: _Uint
    term: _Uint


class ReadResult(_Message, frozen=True, tag=24):
    """The answer to `ReadRequest`."""

    request: _Uint
    term: _Uint
    status: Status
    index: _Uint


class AdminForward(_Message, frozen=True, tag=30):
    """Passes an operator's request to the leader. `known_index` is the sender's commit index."""

    request: _Uint
    timeout_ms: _Uint
    known_index: _Uint
    body: _AdminBody


class AdminResult(_Message, frozen=True, tag=31):
    """The answer to `AdminForward`."""

    request: _Uint
    body: _AdminBody


# -- snapshots (Raft paper, section 7) ------------------------------------------------------------


class SnapshotOffer(_Message, frozen=True, tag=25):
    """Offers a snapshot. `files` has the name, the size and the checksum of each file."""

    term: _Uint
    snapshot_id: _SnapshotId
    last_index: _Uint
    last_term: _Uint
    files: Annotated[Sequence[tuple[_FileName, _Uint, _Sha256]], Meta(max_length=4096)]


class SnapshotFetch(_Message, frozen=True, tag=26):
    """Asks for a chunk of a file. `file` is its position in the offer."""

    term: _Uint
    snapshot_id: _SnapshotId
    file: _Uint
    offset: _Uint
    length: _Uint


class SnapshotChunk(_Message, frozen=True, tag=27):
    """The answer to `SnapshotFetch`, with the CRC-32 of the data."""

    term: _Uint
    snapshot_id: _SnapshotId
    file: _Uint
    offset: _Uint
    data: bytes
    crc: _Crc


class SnapshotResult(_Message, frozen=True, tag=28):
    """Reports that the follower has all entries up to `last_index`, or is still verifying."""

    term: _Uint
    snapshot_id: _SnapshotId
    last_index: _Uint
    installed: bool


class SnapshotDamaged(_Message, frozen=True, tag=29):
    """Reports that the fetched files do not match their checksums."""

    snapshot_id: _SnapshotId


# -- running checksums ----------------------------------------------------------------------------


class ChecksumRequest(_Message, frozen=True, tag=35):
    """Asks for the checksum after an entry, and contains the sender's."""

    index: _Uint
    checksum: _Checksum


class ChecksumResult(_Message, frozen=True, tag=36):
    """The answer to `ChecksumRequest`. A node that does not know the checksum sends none."""

    index: _Uint
    checksum: _Checksum


# The messages of the Raft algorithm itself, and all messages that the transport delivers.
RaftMessage = RequestVote | VoteResult | AppendEntries | AppendResult | TimeoutNow | Removed
Message = (
    RaftMessage
    | MembersRequest
    | MembersResult
    | Forward
    | ForwardResult
    | ReadRequest
    | ReadResult
    | AdminForward
    | AdminResult
    | SnapshotOffer
    | SnapshotFetch
    | SnapshotChunk
    | SnapshotResult
    | SnapshotDamaged
    | ChecksumRequest
    | ChecksumResult
)


def _checked[T](decode_body: Callable[[bytes], T]) -> Callable[[bytes], T]:
    def decode_checked(body: bytes) -> T:
        if len(body) > MESSAGE_BYTES_MAX:
            raise MalformedMessage(f"{len(body)} bytes exceed the limit of {MESSAGE_BYTES_MAX}")
        try:
            return decode_body(body)
        except (MsgspecError, UnicodeDecodeError) as error:  # UnicodeDecodeError: msgspec < 0.23
            raise MalformedMessage(str(error)) from error

    return decode_checked


# Decoders for untrusted bytes: of the first message of a connection, and of the later ones on the
# side that dialed it and on the side that accepted it. They raise `MalformedMessage`.
decode_greeting: Callable[[bytes], Hello | Rejection] = _checked(Decoder(Hello | Rejection).decode)
decode_dialed: Callable[[bytes], Pong | Rejection] = _checked(Decoder(Pong | Rejection).decode)
decode_accepted: Callable[[bytes], Ping | Rejection | Message] = _checked(
    Decoder(Ping | Rejection | Message).decode
)
_decode_any = _checked(Decoder(Hello | Rejection | Ping | Pong | Message).decode)
_encode = Encoder().encode


def encode(message: Hello | Rejection | Ping | Pong | Message) -> bytes:
    """Encodes a message. Equal messages have equal bytes.

    Raises:
        MalformedMessage: A field is outside its limits, or the message is too long.
    """
    body = _encode(message)
    _decode_any(body)  # otherwise the peer would only drop the connection, again and again
    return body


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
