"""A node that freezes or vanishes at the worst moment must leave no lock in the database."""

import re
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from namestore.server.core.commands import encode_command
from namestore.server.core.values import Verdict
from namestore.server.engines.postgres.opening import initialize
from tests.support.databases import DatabaseProxy
from tests.support.engines import ask, config_for, opened_state, running_engine, wanting
from tests.support.eventually import eventually
from tests.support.postgres import Postgres

pytestmark = [pytest.mark.slow, pytest.mark.full]

# Two messages of PostgreSQL's protocol. The first runs a statement, and the second commits it.
EXECUTE, SYNC = b"E\0\0\0\x09\0\0\0\0\0", b"S\0\0\0\x04"
IP_MINTTL = 21  # an option of sockets on Linux


class FallingSilent(DatabaseProxy):
    """Passes on what a node sends, up to some bytes. The connection then stays open, but silent.

    Attributes:
        last_bytes: A pattern for those bytes. None: everything passes.
        is_silent: Set once they have passed.
    """

    def __init__(self, url: str, port: int) -> None:
        super().__init__(url, port)
        self.last_bytes: bytes | None = None
        self.is_silent = threading.Event()

    def vanish(self) -> None:
        """Makes the kernel drop all packets for the connections, so it answers no keepalive."""
        with self._lock:
            for connection in self._open:
                connection.setsockopt(socket.IPPROTO_IP, IP_MINTTL, 255)

    def _pump(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while (data := source.recv(65536)) and not self.is_silent.is_set():
                if self.last_bytes and (found := re.search(self.last_bytes, data)):
                    sink.sendall(data[: found.end()])
                    self.is_silent.set()
                else:
                    sink.sendall(data)
        self._cut.wait()


@contextmanager
def committing(proxy: FallingSilent, last_bytes: bytes, **settings: str) -> Iterator[None]:
    """Lets a node commit user:ann through the proxy, which falls silent after `last_bytes`."""
    with (
        opened_state(proxy.url, **settings) as (state, connection),
        ThreadPoolExecutor(1) as thread,
    ):
        decided = state.decide(connection, [encode_command(wanting("user:ann"))])
        proxy.last_bytes = last_bytes
        thread.submit(state.commit, connection, *decided)
        try:
            assert proxy.is_silent.wait(60)
            yield
        finally:
            proxy.cut()


def test_a_node_that_freezes_after_the_statement_of_its_commit_holds_no_lock(
    server: Postgres,
) -> None:
    """In a pipeline, further statements would come between EXECUTE and SYNC."""
    server.set("synchronous_standby_names", "*")
    with (
        Postgres(server),
        FallingSilent(server.url(), server.port) as proxy,
        running_engine(server.url(), failover="lossless") as other,
        committing(proxy, EXECUTE + b"(%b)?" % SYNC, failover="lossless"),
    ):
        eventually(lambda: other.meta.revision == 1, "the commit ends without its node")
        assert ask(other, "user:bob") is Verdict.GRANTED


def test_the_lock_ends_if_a_node_vanishes_before_the_last_packet_of_its_commit(
    postgres: Postgres, url: str
) -> None:
    with (
        FallingSilent(url, postgres.port) as proxy,
        committing(proxy, EXECUTE),
        running_engine(url) as other,
    ):
        assert ask(other, "user:bob", timeout=0.5) is not Verdict.GRANTED
        proxy.vanish()
        assert ask(other, "user:ann", timeout=30) is Verdict.GRANTED


def test_a_node_that_freezes_while_it_creates_the_tables_does_not_block_the_next(
    postgres: Postgres, url: str
) -> None:
    with ThreadPoolExecutor(1) as thread, FallingSilent(url, postgres.port) as proxy:
        proxy.last_bytes = b"CREATE TABLE.*"
        thread.submit(initialize, config_for(proxy.url))
        assert proxy.is_silent.wait(60)
        assert initialize(config_for(url))
