"""What may come to a node's port from anybody, and from a peer that lies.

After each attack nothing was handed to the engine, and two honest nodes still talk.
"""

import pickle
import random
import socket
import struct
import tracemalloc
from collections.abc import Iterator
from pathlib import Path

import msgpack
import pytest

from namestore.server.engines.raft.messages import Ping, TimeoutNow, decode_accepted, encode
from namestore.server.engines.raft.transport.connection import TransportLimits
from namestore.server.engines.raft.transport.frames import PING_FRAME, frame, greeting_frame
from tests.support.certificates import Authority
from tests.support.transports import Stage, Station, assert_honest_peers_talk, hello_of

MESSAGE = frame(encode(TimeoutNow(term=66)))
HELLO = msgpack.unpackb(greeting_frame(hello_of("n9"))[4:-4])


class Bomb:
    """Unpickling it leaves a file behind."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> tuple[object, ...]:
        return (open, (str(self.path), "w"))


class Attacker:
    """A raw connection that never blocks."""

    def __init__(self, station: Station) -> None:
        self.socket = socket.create_connection(("127.0.0.1", station.port))
        self.socket.setblocking(False)
        self.heard = b""

    def say(self, data: bytes) -> None:
        """Sends what the kernel takes."""
        try:
            self.socket.send(data)
        except BlockingIOError, ConnectionError:
            return

    @property
    def thrown_out(self) -> bool:
        """The other side has closed."""
        try:
            while data := self.socket.recv(65536):
                self.heard += data
        except BlockingIOError:
            return False
        except ConnectionError:
            return True
        return True


@pytest.fixture
def attackers(stage: Stage) -> Iterator[list[Attacker]]:
    made: list[Attacker] = []
    yield made
    for attacker in made:
        attacker.socket.close()


GARBAGE = {
    "random bytes": random.Random(1).randbytes(5_000),
    "zero length": bytes(4),
    "huge length": struct.pack(">I", 0xFFFFFFFF) + bytes(100),
    "a large frame before the hello": struct.pack(">I", 100_000) + bytes(1_000),
    "an http request": b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    "a message before the hello": MESSAGE,
    "a ping before the hello": PING_FRAME,
    "a hello with wrong types": frame(msgpack.packb([1, True, *HELLO[2:]])),
    "a map": frame(msgpack.packb({"type": "hello"})),
    "an extension": frame(b"\xd4\x05x"),
    "an array of four billion": frame(b"\xdd\xff\xff\xff\xff"),
    "a deep nest": frame(b"\x91" * 4_000),
    "a hello in bad utf-8": frame(msgpack.packb(HELLO).replace(b"test", b"t\xffst")),
    "a refusal in bad utf-8": frame(b"\x92\x02\xa1\xff"),
}


def test_pickles_are_never_loaded(stage: Stage, attackers: list[Attacker], tmp_path: Path) -> None:
    a, b = stage.pair()
    bomb = pickle.dumps(Bomb(tmp_path / "executed"))
    for payload in (bomb, frame(bomb), greeting_frame(hello_of("n9")) + frame(bomb)):
        attackers.append(Attacker(a))
        attackers[-1].say(payload)
    stage.until(lambda: all(attacker.thrown_out for attacker in attackers))
    assert not (tmp_path / "executed").exists()
    assert_honest_peers_talk(stage, a, b)


AFTER_HELLO = {
    "random bytes": random.Random(2).randbytes(5_000),
    "huge length": struct.pack(">I", 0xFFFFFFFF),
    "a second hello": greeting_frame(hello_of("n9")),
    "an unknown type": frame(msgpack.packb([99])),
    "a negative term": frame(msgpack.packb([29, -1])),
    "a term beyond 63 bits": frame(msgpack.packb([29, 1 << 63])),
    "a truth value for a term": frame(msgpack.packb([29, True])),
    "nested lists": frame(b"\x92" + b"\xdc\x40\x00" * 5_000),
    "trailing bytes": frame(msgpack.packb([29, 1]) + b"\0"),
    "an answer that belongs to the other side": frame(b"\x91\x04"),
}


@pytest.mark.parametrize(
    "said",
    (*GARBAGE.values(), *(greeting_frame(hello_of("n9")) + each for each in AFTER_HELLO.values())),
    ids=(*GARBAGE, *AFTER_HELLO),
)
def test_garbage_closes_its_connection(
    stage: Stage, attackers: list[Attacker], said: bytes
) -> None:
    """A node closes a connection that does not begin with a valid hello, or that later sends an
    invalid message. Other connections stay open."""
    a, b = stage.pair()
    attackers.append(Attacker(a))
    attackers[0].say(said)
    stage.until(lambda: attackers[0].thrown_out)
    assert_honest_peers_talk(stage, a, b)


def test_declared_lengths_reserve_no_memory(stage: Stage, attackers: list[Attacker]) -> None:
    """A peer that announces 16 MiB and sends a few bytes costs only those bytes."""
    a, b = stage.pair()
    tracemalloc.start()
    for number in range(20):
        attackers.append(Attacker(a))
        attackers[-1].say(greeting_frame(hello_of(f"m{number}")) + struct.pack(">I", 16 << 20))
    stage.until(lambda: all(attacker.thrown_out or attacker.heard for attacker in attackers))
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 8 << 20
    assert_honest_peers_talk(stage, a, b)


@pytest.mark.parametrize("encrypted", (False, True), ids=["clear", "tls"])
def test_an_incomplete_hello_times_out(
    stage: Stage, attackers: list[Attacker], authority: Authority, encrypted: bool
) -> None:
    now = [0.0]
    tls = authority.issue if encrypted else None
    limits = TransportLimits(peer_timeout_ms=10_000_000)
    a, b = stage.pair(clock=lambda: now[0], tls=tls, limits=limits)
    silent, slow = Attacker(a), Attacker(a)
    attackers += [silent, slow]
    hello = b"\x16\x03\x01\x02\x00" if encrypted else greeting_frame(hello_of("n9"))
    for byte in hello.ljust(20, b"\0")[:20]:
        slow.say(bytes([byte]))
        for _ in range(3):
            stage.round()
        now[0] += 0.4
    stage.until(lambda: silent.thrown_out and slow.thrown_out)
    assert_honest_peers_talk(stage, a, b)


def test_unknown_connections_cannot_lock_out_a_peer(
    stage: Stage, attackers: list[Attacker]
) -> None:
    """Connections without a hello are limited, and the oldest is closed first."""
    a, b = stage.pair(limits=TransportLimits(strangers_max=8))
    attackers += [Attacker(a) for _ in range(30)]
    stage.until(lambda: sum(attacker.thrown_out for attacker in attackers) == 22)
    c = stage.station("n3")
    c.meet(a)
    stage.until(lambda: c.sees("n1"))
    assert_honest_peers_talk(stage, a, b)


def test_only_listening_links_carry_messages_to_the_engine(stage: Stage) -> None:
    """Each side accepts only the messages that the other side may send."""
    assert decode_accepted(b"\x91\x03") == Ping()
    a, b = stage.pair()
    link = b.transport._acceptor.incoming["n1"]
    link.connection.queue(MESSAGE)
    stage.until(lambda: a.changes[-1] == ("down", "n2"))
    assert a.messages == []
