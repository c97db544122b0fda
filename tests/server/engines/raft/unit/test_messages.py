"""The encoding of messages between nodes, and the refusal of invalid ones."""

import itertools
from contextlib import suppress
from typing import Any, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack
from msgspec.structs import asdict, replace

from namestore.server.engines.raft import messages as m
from namestore.server.engines.raft.messages import Hello, MalformedMessage, decode_greeting, encode
from tests.support.messages import decode, kind_of

SHA = bytes(range(32))
GOLDEN: list[tuple[m.Message, str]] = [
    (m.RequestVote(7, 300, 6, True, False), "961007cd012c06c3c2"),
    (m.VoteResult(7, True, False), "941107c3c2"),
    (
        m.AppendEntries(7, 9, 6, 8, 3, [(6, b"a"), (7, b"b")], 5),
        "98120709060803929206c401619207c4016205",
    ),
    (m.AppendResult(7, False, 0, 5, 4, 3, 1), "981307c20005040301"),
    (m.TimeoutNow(7), "921407"),
    (m.Removed(7, 9), "93200709"),
    (m.MembersRequest(), "9121"),
    (m.MembersResult(7, 9, ["n5"]), "9422070991a26e35"),
    (m.Forward(1, 5000, [b"x", b"y"], True), "951501cd138892c40178c40179c3"),
    (
        m.ForwardResult(1, m.Status.DECIDED, [b"z"], 9, [("sync", 3, 7)]),
        "9616010091c4017a099193a473796e630307",
    ),
    (m.ReadRequest(2, 3), "93170203"),
    (m.ReadResult(2, 7, m.Status.NOT_LEADING, 8), "951802070108"),
    (
        m.SnapshotOffer(7, b"s", 9, 6, [("a.sst", 10, SHA)]),
        "961907c4017309069193a5612e7373740ac420" + SHA.hex(),
    ),
    (m.SnapshotFetch(7, b"s", 0, 4, 6), "961a07c40173000406"),
    (m.SnapshotChunk(7, b"s", 0, 4, b"d", 0xFFFFFFFF), "971b07c401730004c40164ceffffffff"),
    (m.SnapshotResult(7, b"s", 9, True), "951c07c4017309c3"),
    (m.SnapshotDamaged(b"s"), "921dc40173"),
    (m.AdminForward(7, 300, 9, b"abc"), "951e07cd012c09c403616263"),
    (m.AdminResult(7, b"abc"), "931f07c403616263"),
    (m.ChecksumRequest(9, SHA[:8]), "932309c4080001020304050607"),
    (m.ChecksumResult(9, SHA[:8]), "932409c4080001020304050607"),
]
EACH = pytest.mark.parametrize(
    ("message", "golden"), GOLDEN, ids=[kind_of(each) for each, _ in GOLDEN]
)


@EACH
def test_the_bytes_of_a_message_do_not_change(message: m.Message, golden: str) -> None:
    """Nodes of different releases exchange these bytes."""
    assert encode(message).hex() == golden
    assert decode(bytes.fromhex(golden)) == message


def test_every_type_of_message_has_golden_bytes() -> None:
    assert {type(message) for message, _ in GOLDEN} == set(get_args(m.Message))


def wrong_values(value: Any) -> list[Any]:
    """Neighbours of a right value that are not of its kind."""
    if isinstance(value, bool):
        return [0, 1, None, "true"]
    if isinstance(value, int):
        return [-1, 1 << 63, True, 1.0, "1", None, b"1"]
    if isinstance(value, bytes):
        return ["text", 1, None, [1], bytes(17 << 20)]
    return [None, 1, b"", {}, [1], [[1]], [None], [[1, 2, 3, 4]], [b"x"] * 16_385]


@EACH
def test_a_field_of_another_type_or_range_is_refused(message: m.Message, golden: str) -> None:
    for field, value in asdict(message).items():
        for wrong in wrong_values(value):
            with pytest.raises(MalformedMessage):
                encode(replace(message, **{field: wrong}))


@EACH
def test_a_missing_or_additional_field_is_refused(message: m.Message, golden: str) -> None:
    fields = msgpack.decode(bytes.fromhex(golden))
    for wrong in (fields[:-1], [*fields, 0]):
        with pytest.raises(MalformedMessage):
            decode(msgpack.encode(wrong))


@pytest.mark.parametrize("name", ("../x", "/x", "a/b", "a\\b", "..", ".", "", "a\0b", "é" * 128))
def test_a_snapshot_file_name_cannot_leave_its_directory(name: str) -> None:
    """The receiver writes a file of that name: it must stay in the directory."""
    with pytest.raises(MalformedMessage, match="matching"):
        encode(m.SnapshotOffer(7, b"s", 9, 6, [(name, 1, SHA)]))


@given(st.binary(max_size=200))
def test_any_bytes_are_a_message_or_malformed(body: bytes) -> None:
    try:
        message = decode(body)
    except MalformedMessage:
        return
    assert decode(encode(message)) == message


def test_a_greeting_with_any_changed_byte_is_valid_or_malformed() -> None:
    kinds = set()
    body = encode(Hello(1, 1, "demo", "", "n1", "ab", fresh=False))
    for place, value in itertools.product(range(len(body)), range(256)):
        with suppress(MalformedMessage):
            kinds.add(type(decode_greeting(body[:place] + bytes((value,)) + body[place + 1 :])))
    assert kinds == {Hello}


def test_the_size_of_a_message_is_limited_in_both_directions() -> None:
    long = m.SnapshotChunk(7, b"s", 0, 0, bytes(m.MESSAGE_BYTES_MAX), 0)
    with pytest.raises(MalformedMessage, match="exceed the limit"):
        encode(long)
    with pytest.raises(MalformedMessage, match="exceed the limit"):
        decode(msgpack.encode(long))
