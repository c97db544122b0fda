"""When and where a peer is dialed again, and how often a thing is logged."""

import socket
import threading
from unittest.mock import Mock, call

from pysyncobj.node import Node

from namestore.server.engines.raft.transport.peers import Peer, RateLimitedLog
from namestore.server.engines.raft.transport.sockets import Resolver, SocketAddress


def test_the_addresses_of_a_host_take_turns_and_one_that_works_is_kept() -> None:
    """A host with a dead address is still reached."""
    first, second = (SocketAddress(2, (f"127.0.0.{n}", 1)) for n in (1, 2))
    peer = Peer(Node("n2"), ["h:1"], 0.0)
    assert [peer.choose([first, second], 0.0) for _ in range(2)] == [first, second]
    peer.connected()
    assert peer.choose([first, second], 0.0) == second
    assert peer.choose([first, second], 0.0) == first


def test_a_long_lived_connection_is_dialed_again_at_once() -> None:
    """Its peer may have ended, and others wait for that. One that did not last is no reason to dial
    without a pause: it may end at once again."""
    peer = Peer(Node("n2"), ["h:1"], 0.0)
    peer.choose([SocketAddress(2, ("127.0.0.1", 1))], 10.0)
    peer.connected()
    assert not peer.ended(10.9, 1.0)
    assert peer.ended(11.0, 1.0)
    assert 11.0 < peer.next_dial_at < 11.1


def test_a_host_is_deserted_once_each_of_its_addresses_refused() -> None:
    """The next one is tried at once; an address that is silent may be the one that listens."""
    found = [SocketAddress(2, (f"127.0.0.{n}", 1)) for n in (1, 2, 3)]
    peer = Peer(Node("n2"), ["h:1"], 0.0)
    tried = []
    for again in (True, True, False):
        assert not peer.deserted
        tried.append(peer.choose(found, 5.0))
        assert peer.refused(5.0) is again
    assert sorted(tried) == found
    assert peer.deserted
    peer.choose(found, 6.0)
    peer.refused(6.0)
    assert peer.deserted
    peer.is_there()  # the next address did not answer at all
    assert not peer.deserted
    assert peer.refused(6.0)


def test_a_moved_node_is_dialed_at_its_old_and_new_address() -> None:
    """The first may be another way to it. It has ended only if it is at neither."""
    found = [SocketAddress(2, ("127.0.0.1", 1))]
    peer = Peer(Node("n2"), ["old:1", "new:1"], 0.0)
    for address, again in (("old:1", True), ("new:1", False)):
        assert peer.address == address
        peer.choose(found, 5.0)
        assert peer.refused(5.0) is again
        assert peer.deserted is not again


def test_the_same_event_is_logged_once_in_a_while_with_the_count_left_out() -> None:
    """A peer that fails a thousand times a second does not fill the disk."""
    now, log = [0.0], Mock()
    quiet = RateLimitedLog(log, lambda: now[0], interval_s=5)
    for _ in range(10):
        quiet.warning("e", "n2", reason="r")
    quiet.warning("e", "n3", reason="r")
    now[0] = 5.0
    quiet.warning("e", "n2", reason="r")
    first = call("e", reason="r")
    assert log.warning.mock_calls == [first, first, call("e", reason="r", left_out=9)]


def test_the_last_address_counts_while_no_name_server_answers() -> None:
    """Otherwise, connections that are lost at that time would stay lost."""
    woken = threading.Semaphore(0)
    address = SocketAddress(socket.AF_INET, ("10.0.0.2", 7201))
    answers: list[list[SocketAddress]] = [[address]]

    def look_up(host: str, port: int) -> list[SocketAddress]:
        if not answers:
            raise socket.gaierror(socket.EAI_AGAIN, f"no answer about {host}:{port}")
        return answers.pop()

    resolver = Resolver(woken.release, look_up)
    found = []
    for host in ("n2", "n2", "n3"):
        resolver.request(host, 7201)
        assert woken.acquire(timeout=10)
        found += resolver.answers()
    assert [answer.found for answer in found] == [[address], [address], []]
    assert [bool(answer.problem) for answer in found] == [False, False, True]
