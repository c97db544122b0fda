"""A simulated network with the properties of TCP, for nodes with namestore's own transport.

Connections do not lose, duplicate or reorder data. Lost packets are resent later, and a cut or
stalled link delays everything. A connection ends when one side closes it, when a process has died
and its host reports this, or when the transport times out. Data that was sent before may still
arrive.
"""

import errno
import os
import random
import selectors
import socket
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import count
from types import SimpleNamespace
from typing import Any

from pysyncobj.node import Node

from namestore.server.engines.raft.messages import Message
from namestore.server.engines.raft.transport.sockets import SocketAddress, Sockets
from namestore.server.engines.raft.transport.tcp import TcpTransport
from tests.system.simulation.network import Link, Network

_DELAY_MIN_S = 0.0002
_RESENT_S = (0.2, 0.6)
# Interval of connection attempts (SYN) without an answer.
_KNOCKS_EVERY_S = 1.0


@dataclass
class Wire(Link):
    """One direction between two machines. `waiting` contains the delayed deliveries."""

    stalls: int = 0
    waiting: list[Callable[[], None]] = field(default_factory=list)

    @property
    def shut(self) -> bool:
        """Whether the link currently delivers nothing."""
        return self.cut or self.stalls > 0


@dataclass
class Wires(Network):
    """All connections.

    Attributes:
        listeners: Listening sockets by address.
        processes: Sockets of each machine's latest process.
        gone: Machines whose host is down, too. Usually, the host survives its process.
    """

    listeners: dict[str, Listener] = field(default_factory=dict)
    processes: dict[str, ProcessSockets] = field(default_factory=dict)
    gone: set[str] = field(default_factory=set)

    def link(self, source: str, target: str) -> Wire:
        """Returns the link in one direction."""
        found = self.links.get((source, target))
        if not isinstance(found, Wire):
            found = self.links[(source, target)] = Wire()
        return found

    # -- machines ---------------------------------------------------------------------------

    def plugged(self, host: Any) -> ProcessSockets:
        """Returns the sockets for a new process."""
        ip = host.address.partition(":")[0]
        life = host.lives

        def rouse() -> None:
            if host.running and host.lives == life:
                host.schedule_turn(0.0)

        self.gone.discard(host.node_id)
        made = self.processes[host.node_id] = ProcessSockets(self, host.node_id, ip, rouse)
        return made

    def node_started(self, node_id: str, peers: list[str]) -> None:
        """Does nothing, because the transport connects by itself."""

    def node_died(self, node_id: str) -> None:
        """Closes the sockets of a dead process, unless its host is down, too."""
        process = self.processes[node_id]
        if process.listener is not None:
            process.listener.close()
        if not self.world.chance(self.faults.refusals):
            self.gone.add(node_id)
        for sock in list(process.sockets):
            if node_id in self.gone:
                sock.closed = True
            else:
                sock.close()

    # -- wires ------------------------------------------------------------------------------

    def cut(self, source: str, target: str) -> None:
        """Cuts one direction. The nodes are not notified."""
        self.link(source, target).cuts += 1

    def heal(self, source: str, target: str) -> None:
        """Ends one cut. After the last one, delayed data arrives."""
        wire = self.link(source, target)
        if wire.cuts:
            wire.cuts -= 1
            self.world.after(self.world.rng.random() * _RESENT_S[1], lambda: self._go_on(wire))

    def stall(self, source: str, target: str, seconds: float) -> None:
        """Delays all data in one direction, including data in transit, for `seconds`."""
        self.link(source, target).stalls += 1
        self.world.after(seconds, lambda: self.release(source, target))

    def release(self, source: str, target: str) -> None:
        """Ends a stall."""
        wire = self.link(source, target)
        wire.stalls = max(0, wire.stalls - 1)
        self._go_on(wire)

    def calm(self) -> None:
        """Repairs all links."""
        super().calm()
        for (source, target), wire in sorted(self.links.items()):
            if isinstance(wire, Wire):
                wire.stalls = 0
                self.release(source, target)

    def _go_on(self, wire: Wire) -> None:
        if not wire.shut:
            waiting, wire.waiting = wire.waiting, []
            for arrive in waiting:
                arrive()

    def _later(
        self, source: str, target: str, what: Callable[[], None], not_before: float
    ) -> float:
        """Schedules a delivery at the other end. Returns its time, unless the link is shut."""
        world, faults, wire = self.world, self.faults, self.link(source, target)
        delay = _DELAY_MIN_S + faults.delay_max * world.rng.random() + wire.extra
        if world.chance(faults.loss):
            delay += world.rng.uniform(*_RESENT_S)
        if world.chance(faults.slow_chance):
            delay += faults.slow_max * world.rng.random()

        def arrive() -> None:
            if wire.shut or wire.waiting:
                wire.waiting.append(what)
            else:
                what()

        arrival = max(self.hosts[source].clock() + delay, not_before)
        world.at(arrival, arrive)
        return arrival

    # -- connections ------------------------------------------------------------------------

    def dialed(self, process: ProcessSockets, address: str) -> SimSocket:
        """Returns a socket that connects to an address."""
        sock = process.made(SimSocket(process, self._carry))
        self.world.after(self.world.rng.random() * 0.001, lambda: self._knock(sock, address))
        return sock

    def _knock(self, sock: SimSocket, address: str) -> None:
        if sock.closed:
            return
        listener = self.listeners.get(address)
        if listener is None:
            return  # there is no such machine, so nothing answers
        source, target = sock.owner.node_id, listener.owner.node_id
        shut = self.link(source, target).shut or self.link(target, source).shut
        serves = not listener.closed
        if shut or (not serves and target in self.gone):
            if serves and self.world.chance(self.faults.false_refusals):
                sock.fail(errno.ECONNREFUSED)
            else:
                self.world.after(_KNOCKS_EVERY_S, lambda: self._knock(sock, address))
        elif serves:
            self._connect(sock, listener)
        else:
            sock.fail(errno.ECONNREFUSED)

    def _connect(self, sock: SimSocket, listener: Listener) -> None:
        other = listener.owner.made(SimSocket(listener.owner, self._carry))
        sock.connect(other)
        other.connect(sock)
        listener.knock(other)
        listener.owner.rouse()
        sock.owner.rouse()

    def _carry(self, sock: SimSocket, data: bytes | None) -> None:
        other = sock.peer
        assert other is not None
        source, target = sock.owner.node_id, other.owner.node_id

        def arrive() -> None:
            if not other.closed:
                other.arrive(data)
            elif data and target not in self.gone and not sock.closed:
                # The socket is closed, and its host answers with a reset.
                self._later(target, source, lambda: sock.fail(errno.ECONNRESET), 0.0)

        sock.last_arrival = self._later(source, target, arrive, sock.last_arrival)


class WiredTransport(TcpTransport):
    """namestore's own transport on a simulated machine."""

    def __init__(self, host: Any, network: Wires) -> None:
        self.host = host
        self.destroyed = False
        self._sockets = network.plugged(host)
        super().__init__(
            host.node_id,
            host.address,
            {node_id: address for node_id, address in host.file.items() if node_id != host.node_id},
            "sim",
            host.hello,
            lambda hello: host.engine.reason_to_refuse(hello),
            reached=lambda hello: host.engine.reached(hello),
            clock=host.monotonic,
            allow_insecure_network=True,
            sockets=self._sockets,
            rng=random.Random(host.world.rng.getrandbits(64)),
        )
        self.tryGetReady()

    @property
    def peers(self) -> list[str]:
        """The peers that it keeps connections to."""
        return list(self._dialer.peers)

    @property
    def inbox(self) -> bool:
        """Whether there is data to read."""
        return bool(self._backlog) or self._sockets.something

    def send(self, node: Node, message: Message) -> bool:
        host = self.host
        if self.destroyed or not self.is_connected(node):
            return False
        host.saying(node.id, message)
        if not super().send(node, message):
            return False
        if host.dies_voting:
            self.flush()
        host.sent(message)
        return True


# -- sockets ----------------------------------------------------------------------------------

# Sockets of simulated machines, with the interface that namestore's transport uses. They close with
# their process.

# Maximum amount of unread data. Parts of snapshots are larger, so that writers have to wait.
ROOM_BYTES = 64 * 1024


_READ, _WRITE = selectors.EVENT_READ, selectors.EVENT_WRITE


class _File:
    """A file that a selector can watch.

    Attributes:
        ready: Its current events, as selectors define them. Updated with every change, because
            selectors read it far more often.
    """

    closed = False
    ready = 0

    def __init__(self, number: int) -> None:
        self._number = number

    def fileno(self) -> int:
        return -1 if self.closed else self._number


class SimSocket(_File):
    """One end of a connection.

    Attributes:
        owner: The process that uses it.
        peer: The other end. None: not connected yet.
        code: The error, as in `errno`. 0: none.
        under_way: Number of sent bytes that the other end has not read.
        last_arrival: Arrival time of the latest data. Later data never overtakes it.
    """

    def __init__(self, owner: ProcessSockets, tell: Callable[[SimSocket, bytes | None], None]):
        super().__init__(owner.number())
        self.owner = owner
        self.peer: SimSocket | None = None
        self.code = self.under_way = 0
        self.last_arrival = 0.0
        self._tell = tell
        self._arrived = bytearray()
        self._ended = self._ending_said = False
        owner.sockets[self] = None

    # -- the network's side -----------------------------------------------------------------

    def arrive(self, data: bytes | None) -> None:
        """Receives data, or None for its end."""
        if data is None:
            self._ended = True
        else:
            self._arrived += data
        self._note()
        self.owner.rouse()

    def fail(self, code: int) -> None:
        """Breaks the connection."""
        self.code = self.code or code
        self._note()
        self.owner.rouse()

    def connect(self, peer: SimSocket) -> None:
        """Completes the connection."""
        self.peer = peer
        self._note()

    def taken(self, size: int) -> None:
        """Called when the other end has read data. Wakes the process if it waits for room."""
        waits = self.under_way >= ROOM_BYTES
        self.under_way -= size
        if waits:
            self._note()
            self.owner.rouse()

    def _note(self) -> None:
        readable = self._arrived or self._ended or self.code
        writable = self.code or (self.peer is not None and self.under_way < ROOM_BYTES)
        self.ready = (_READ if readable else 0) | (_WRITE if writable else 0)

    # -- the transport's side ---------------------------------------------------------------

    def setblocking(self, flag: bool) -> None:
        assert not flag

    def setsockopt(self, *_: Any) -> None:
        pass

    def getsockopt(self, level: int, option: int) -> int:
        assert (level, option) == (socket.SOL_SOCKET, socket.SO_ERROR)
        return self.code

    def getsockname(self) -> tuple[str, int]:
        return self.owner.ip, self._number

    def getpeername(self) -> tuple[str, int]:
        if self.peer is None:
            raise _error(errno.ENOTCONN)
        return self.peer.getsockname()

    def sendmsg(self, buffers: Iterable[bytes]) -> int:
        if self.code:
            raise _error(self.code)
        data = b"".join(buffers)[: max(0, ROOM_BYTES - self.under_way)]
        if not data:
            raise BlockingIOError
        self.under_way += len(data)
        self._note()
        self._tell(self, data)
        return len(data)

    def recv_into(self, view: memoryview) -> int:
        if self._arrived:
            size = min(len(view), len(self._arrived))
            view[:size] = self._arrived[:size]
            del self._arrived[:size]
            self._note()
            if self.peer is not None:
                self.peer.taken(size)
            return size
        if self.code:
            raise _error(self.code)
        if self._ended:
            return 0
        raise BlockingIOError

    def shutdown(self, how: int) -> None:
        assert how == socket.SHUT_WR
        if self.peer is None or self.code:
            raise _error(self.code or errno.ENOTCONN)
        self._end()

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self.owner.sockets.pop(self, None)
            self._end()

    def _end(self) -> None:
        if self.peer is not None and not self._ending_said:
            self._ending_said = True
            self._tell(self, None)


class Listener(_File):
    """A listening socket with its queue of connections."""

    def __init__(self, owner: ProcessSockets, address: tuple[str, int]) -> None:
        super().__init__(owner.number())
        self.owner = owner
        self.waiting: deque[SimSocket] = deque()
        self._address = address

    def knock(self, sock: SimSocket) -> None:
        """Adds a connection to the queue."""
        self.waiting.append(sock)
        self.ready = _READ

    def accept(self) -> tuple[SimSocket, tuple[str, int]]:
        if not self.waiting:
            raise BlockingIOError
        sock = self.waiting.popleft()
        self.ready = _READ if self.waiting else 0
        return sock, sock.getpeername()

    def getsockname(self) -> tuple[str, int]:
        return self._address

    def close(self) -> None:
        self.closed = True


class _Waker(_File):
    def __init__(self, owner: ProcessSockets) -> None:
        super().__init__(owner.number())
        self._owner = owner

    def wake(self) -> None:
        self.ready = _READ
        self._owner.rouse()

    def clear(self) -> None:
        self.ready = 0

    def close(self) -> None:
        self.closed = True


class Selector:
    """A selector that never waits, because the simulation decides when a process runs."""

    def __init__(self, files: dict[int, _File]) -> None:
        self._files = files
        self._watched: dict[int, tuple[_File, int, Any]] = {}

    def register(self, source: Any, events: int, data: Any) -> None:
        number = source.fileno()
        assert number not in self._watched
        self._watched[number] = self._files[number], events, data

    def modify(self, source: Any, events: int, data: Any) -> None:
        number = source.fileno()
        assert number in self._watched
        self._watched[number] = self._files[number], events, data

    def unregister(self, source: Any) -> None:
        del self._watched[source.fileno()]

    def select(self, timeout: float) -> list[tuple[Any, int]]:
        del timeout
        return [
            (SimpleNamespace(data=data), file.ready & wanted)
            for file, wanted, data in self._watched.values()
            if file.ready & wanted
        ]

    def close(self) -> None:
        self._watched.clear()


class ProcessSockets(Sockets):
    """All sockets of one life of a process.

    Args:
        network: Connects the sockets; see `Wires`.
        rouse: Wakes the process.

    Attributes:
        ip: Address of the machine.
        listener: The only listening socket, once there is one.
    """

    def __init__(self, network: Any, node_id: str, ip: str, rouse: Callable[[], None]) -> None:
        super().__init__()
        self.node_id, self.ip, self.rouse = node_id, ip, rouse
        self.sockets: dict[SimSocket, None] = {}
        self.listener: Listener | None = None
        self._network = network
        self._numbers = count(1)
        self._files: dict[int, _File] = {}

    def number(self) -> int:
        """Returns the next file descriptor."""
        return next(self._numbers)

    def made(self, sock: SimSocket) -> SimSocket:
        """Registers a new socket."""
        self._files[sock.fileno()] = sock
        return sock

    @property
    def something(self) -> bool:
        """Whether any socket has data to read."""
        for each in self.sockets:  # noqa: SIM110  # called after every turn
            if each.ready & _READ:
                return True
        return False

    def dial(self, target: SocketAddress, peer_timeout_ms: int) -> Any:
        del peer_timeout_ms
        return self._network.dialed(self, f"{target.address[0]}:{target.address[1]}")

    def listen(self, address: str, *, network_allowed: bool) -> Any:
        assert network_allowed
        ip, _, port = address.partition(":")
        self.listener = Listener(self, (ip, int(port)))
        self._files[self.listener.fileno()] = self.listener
        self._network.listeners[address] = self.listener
        return self.listener

    def selector(self) -> Any:
        return Selector(self._files)

    def waker(self) -> Any:
        waker = _Waker(self)
        self._files[waker.fileno()] = waker
        return waker


def _error(code: int) -> OSError:
    return OSError(code, os.strerror(code))
