"""The transport between nodes over real loopback sockets, in the clear and with TLS."""

import socket
import threading
from collections.abc import Callable
from unittest.mock import Mock

import msgspec
import pytest
from pysyncobj.node import Node

from namestore.errors import ConfigError
from namestore.localcluster._process import free_ports
from namestore.server.config import TlsConfig
from namestore.server.engines.raft.messages import SnapshotChunk, TimeoutNow
from namestore.server.engines.raft.transport.connection import TransportLimits
from namestore.server.engines.raft.transport.frames import greeting_frame
from namestore.server.engines.raft.transport.sockets import SocketAddress, Sockets
from tests.support.certificates import Authority
from tests.support.transports import Stage, Station, hello_of

Issue = Callable[[str], TlsConfig] | None


@pytest.fixture(params=["clear", "tls"])
def tls(request: pytest.FixtureRequest, authority: Authority) -> Issue:
    return authority.issue if request.param == "tls" else None


def removed(term: int) -> TimeoutNow:
    return TimeoutNow(term=term)


def chunk(offset: int, data: bytes) -> SnapshotChunk:
    return SnapshotChunk(term=1, snapshot_id=b"s", file=0, offset=offset, data=data, crc=0)


def test_messages_arrive_in_the_order_sent_in_both_directions(stage: Stage, tls: Issue) -> None:
    a, b = stage.pair(tls=tls)
    for term in range(500):
        assert a.send("n2", removed(term))
        assert b.send("n1", removed(term))
    stage.until(lambda: len(b.messages) == len(a.messages) == 500)
    assert a.terms("n2") == b.terms("n1") == list(range(500))
    assert a.changes == [("up", "n2")]


def test_a_refused_connection_marks_a_peer_as_ended(stage: Stage, tls: Issue) -> None:
    """The mark is cleared once the peer listens again."""
    a, b = stage.pair(tls=tls, connect_retry_ms=50)
    address = b.address
    assert not a.transport.has_ended("n2")
    stage.stop(b)
    stage.until(lambda: a.transport.has_ended("n2"))
    assert a.changes[-1] == ("down", "n2")
    b = stage.station("n2", listen=address, tls=tls("n2") if tls else None)
    stage.until(lambda: a.sees("n2"))
    assert not a.transport.has_ended("n2")


def test_a_peer_has_not_ended_while_one_of_its_addresses_is_silent(stage: Stage) -> None:
    # If the kernel chose it, the station could get the same port on 127.0.0.1, and dial itself.
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.2", port)) as silent:
        found = [SocketAddress(socket.AF_INET, (host, port)) for host in ("127.0.0.1", "127.0.0.2")]
        limits = TransportLimits(greeting_timeout_ms=50)
        a = stage.station("n1", sockets=Sockets(lambda host, port: found), limits=limits)
        a.transport.set_address("n2", f"example.test:{port}")
        a.transport.addNode(Node("n2"))
        silent.settimeout(0.0)
        dials = 0
        while dials < 3:
            stage.round()
            assert not a.transport.has_ended("n2")
            try:
                silent.accept()[0].close()
                dials += 1
            except BlockingIOError:
                pass
    stage.until(lambda: a.transport.has_ended("n2"))


def test_the_queue_of_a_blocked_peer_is_bounded(stage: Stage, tls: Issue) -> None:
    """`send` returns false at the limit. Queued messages arrive in order once the peer reads
    again."""
    limits = TransportLimits(queue_bytes_max=300_000)
    a, b = stage.pair(tls=tls, limits=limits)
    sent, node, data = 0, Node("n2"), bytes(50_000)
    for _ in range(2_000):
        if a.send("n2", chunk(sent, data)):
            sent += 1
        assert a.transport.queued_bytes(node) <= limits.queue_bytes_max
        a.transport.flush()
    assert sent < 2_000
    assert not a.send("n2", chunk(sent, bytes(280_000)))
    stage.until(lambda: len(b.messages) == sent)
    assert [message.offset for _, message in b.messages] == list(range(sent))
    assert a.send("n2", removed(1))
    assert a.changes == [("up", "n2")]


def test_listening_without_tls_requires_loopback() -> None:
    with pytest.raises(ConfigError, match=r"0\.0\.0\.0.*allow_insecure_network"):
        Station("n1", listen="0.0.0.0:0")


def test_dialing_without_tls_requires_loopback(stage: Stage) -> None:
    station = stage.station("n1", peers={"n2": "192.0.2.1:7201"})
    station.transport.addNode(Node("n2"))
    stage.until(lambda: "n2" in station.transport.refusals)
    assert "allow_insecure_network" in station.transport.refusals["n2"]


@pytest.mark.parametrize("address", ("", "host", ":1", "host:", "host:x", "host:65536", "h:-1"))
def test_an_address_without_host_and_port_is_refused(address: str) -> None:
    """Anything else is refused before a socket is made."""
    with pytest.raises(ConfigError, match="host:port"):
        Station("n1", peers={"n2": address})


def test_host_names_are_resolved_for_every_dial_and_never_in_poll(stage: Stage) -> None:
    """A slow name server blocks nothing, and a changed address is found."""
    b = stage.station("n2")
    threads: list[str] = []
    answers: list[list[SocketAddress]] = [[], [SocketAddress(2, ("127.0.0.1", b.port))]]

    def lookup(_host: str, _port: int) -> list[SocketAddress]:
        threads.append(threading.current_thread().name)
        found = answers[min(len(threads) - 1, 1)]
        if not found:
            raise OSError("no such host")
        return found

    a = stage.station("n1", peers={"n2": "somewhere:1"}, sockets=Sockets(lookup))
    a.transport.addNode(Node("n2"))
    stage.until(lambda: a.sees("n2"))
    assert threads == ["resolve somewhere", "resolve somewhere"]


def test_name_resolution_is_retried_if_no_thread_could_start(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A machine that is short of threads for a moment does not end the node."""
    b = stage.station("n2")
    sockets = Sockets(lambda host, port: [SocketAddress(socket.AF_INET, ("127.0.0.1", b.port))])
    a = stage.station("n1", sockets=sockets)
    fail = Mock(side_effect=RuntimeError("can't start new thread"))
    with monkeypatch.context() as broken:
        broken.setattr(threading.Thread, "start", fail)
        a.transport.set_address("n2", "example.test:1")
        a.transport.addNode(Node("n2"))
        for _ in range(10):
            stage.round()
        assert not a.sees("n2")
    stage.until(lambda: a.sees("n2"))
    assert a.changes == [("up", "n2")]


@pytest.mark.parametrize("listed", (False, True))
def test_a_node_that_moved_is_found_without_a_restart(stage: Stage, listed: bool) -> None:
    """Its new address comes from its greeting or from the list of members. Another node listens on
    the old one, which is still in the configuration file."""
    b, c = stage.station("n2"), stage.station("n3")
    a = stage.station("n1", peers={"n2": c.address})
    a.transport.addNode(Node("n2"))
    stage.until(lambda: "n3" in a.transport.refusals.get("n2", ""))
    if listed:
        a.transport.set_address("n2", b.address)
    else:
        b.hello = msgspec.structs.replace(b.hello, raft_address=b.address)
        b.meet(a)
    stage.until(lambda: a.sees("n2"))
    assert a.send("n2", removed(1))
    stage.until(lambda: b.messages)
    assert (b.terms("n1"), c.messages) == ([1], [])


def test_the_newer_of_two_connections_stays(stage: Stage) -> None:
    """A node that was held up finds the greetings of both, and may read them in any order."""
    a = stage.station("n1")
    for turn in range(6):
        stage.round()
        opened = []
        for disk in ("before", "after"):
            sock = socket.create_connection(("127.0.0.1", a.port))
            sock.sendall(
                greeting_frame(
                    msgspec.structs.replace(hello_of("n2"), incarnation=f"{disk}-{turn}")
                )
            )
            opened.append(sock)
        for _ in range(20):
            stage.round()
        greeting = a.transport.hello_of("n2")
        assert greeting is not None
        assert greeting.incarnation == f"after-{turn}"
        for sock in opened:
            sock.close()
        stage.until(lambda: a.transport.hello_of("n2") is None)


def test_a_dropped_node_is_closed_in_both_directions_without_a_callback(stage: Stage) -> None:
    a, b = stage.pair()
    a.transport.dropNode(Node("n2"))
    assert not a.send("n2", removed(1))
    assert a.transport.hello_of("n2") is None
    stage.until(lambda: ("down", "n1") in b.changes)
    assert a.changes == [("up", "n2")]


@pytest.mark.parametrize("busy", (False, True))
def test_a_peer_that_answers_no_pings_is_disconnected(stage: Stage, busy: bool) -> None:
    """A hanging process keeps its connections open, so only its silence reveals it."""
    now = [0.0]
    a, b = stage.pair(clock=lambda: now[0])
    stage.stations.remove(b)
    for _ in range(40):
        now[0] += 0.4
        if busy:
            a.send("n2", removed(1))
        stage.round()
    assert a.changes[:2] == [("up", "n2"), ("down", "n2")]
    b.transport.destroy()


def test_a_local_pause_does_not_look_like_a_dead_peer(stage: Stage) -> None:
    """Pings keep a quiet connection; after a long stall the time of the stall does not count."""
    now = [0.0]
    a, b = stage.pair(clock=lambda: now[0])
    for step in [0.4] * 100 + [100.0] + [0.4] * 10:
        now[0] += step
        for _ in range(5):
            stage.round()
    assert a.changes == [("up", "n2")]
    assert b.changes == [("up", "n1")]
