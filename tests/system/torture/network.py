"""The network of a run. Each node and each group of callers has its own network namespace, a place.

A thread reads every packet from the network device of its sender and writes it to that of its
receiver. Depending on the link, it delays, repeats, reorders or drops the packet. The two
directions of a link are independent.
"""

import heapq
import itertools
import os
import select
import socket
import struct
import sys
import threading
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Self

from tests.system.torture import world
from tests.system.torture.enter import CLOCK_FORMAT

CALLERS = ("here", "there")
GRPC_PORT, RAFT_PORT = 7101, 7201

_NETWORK, _RUN_HOST, _DEVICE = "10.213.57", 254, "tun0"
_PACKET_BYTES_MAX = 65_536
_READS_PER_TURN = 64
_IDLE_SECONDS = 0.5
_LATE_PACKETS_MAX = 20_000

Pairs = Iterable[tuple[str, str]]


@dataclass(frozen=True, slots=True)
class Link:
    """One direction between two places. Times in seconds, shares from 0 to 1.

    Attributes:
        jitter: Maximum deviation of the delay.
        reorder: Share of packets that are not delayed.
    """

    loss: float = 0.0
    delay: float = 0.0
    jitter: float = 0.0
    reorder: float = 0.0
    duplicate: float = 0.0


CUT = Link(loss=1.0)


class Network:
    """The places and the links between them. Use it as a context manager.

    The test itself can always reach all nodes.

    Args:
        directory: Contains the files that set the nodes' clocks.
    """

    def __init__(self, directory: Path, node_ids: Sequence[str], seed: int) -> None:
        self.passed = self.lost = 0
        self._directory = directory
        self._node_ids = node_ids
        self._random = Random(f"{seed}/network")
        self._nets: dict[str, int] = {}
        self._addresses: dict[str, bytes] = {}
        self._devices: dict[bytes, int] = {}
        # Replaced as a whole, so that the thread reads it without a lock.
        self._links: dict[tuple[bytes, bytes], Link] = {}
        self._late: list[tuple[float, int, int, bytes]] = []
        self._count = itertools.count()
        self._poll = select.epoll()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name="network", daemon=True)

    def __enter__(self) -> Self:
        world.bring_up("lo")
        self._attach("run", _RUN_HOST)
        for host, place in enumerate((*self._node_ids, *CALLERS), 1):
            # A thread moves to a new namespace; the open file keeps it.
            thread = threading.Thread(target=self._create, args=(place, host))
            thread.start()
            thread.join()
        for node_id in self._node_ids:
            self.move_clock(node_id, 0.0)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()

    def command(self, place: str) -> tuple[str, ...]:
        """Runs a module in a place; its name and arguments follow."""
        net = f"/proc/{os.getpid()}/fd/{self._nets[place]}"
        clock = str(self._clock(place)) if place in self._node_ids else "-"
        return (sys.executable, "-m", "tests.system.torture.enter", net, clock, str(os.getpid()))

    def addresses(self) -> dict[str, tuple[str, str]]:
        """gRPC and Raft address of each node."""
        return {
            node_id: (f"{_NETWORK}.{host}:{GRPC_PORT}", f"{_NETWORK}.{host}:{RAFT_PORT}")
            for host, node_id in enumerate(self._node_ids, 1)
        }

    def set_links(self, pairs: Pairs, link: Link) -> None:
        """Changes links, each from one place to another."""
        changed = {(self._addresses[a], self._addresses[b]): link for a, b in pairs}
        self._links = {**self._links, **changed}

    def heal(self) -> None:
        """Makes every link perfect."""
        self._links = {}

    def move_clock(self, node_id: str, seconds: float) -> None:
        """Sets the offset of a node's wall clock."""
        # In place: processes have the file mapped.
        descriptor = os.open(self._clock(node_id), os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
        os.pwrite(descriptor, struct.pack(CLOCK_FORMAT, int(seconds * 1e9)), 0)
        os.close(descriptor)

    def _clock(self, node_id: str) -> Path:
        return self._directory / f"{node_id}.clock"

    def _create(self, place: str, host: int) -> None:
        world.unshare(world.NEW_NET)
        world.bring_up("lo")
        self._attach(place, host)
        self._nets[place] = os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)

    def _attach(self, place: str, host: int) -> None:
        address = f"{_NETWORK}.{host}"
        device = world.open_tunnel(_DEVICE)
        world.bring_up(_DEVICE, address)
        packed = self._addresses[place] = socket.inet_aton(address)
        self._devices[packed] = device
        self._poll.register(device, select.EPOLLIN)

    # -- the switch, in a thread --------------------------------------------------------------

    def _run(self) -> None:
        while not self._ended.is_set():
            pause = self._late[0][0] - time.monotonic() if self._late else _IDLE_SECONDS
            ready = {device for device, _ in self._poll.poll(min(_IDLE_SECONDS, max(0.0, pause)))}
            for address, device in self._devices.items():
                if device in ready:
                    self._drain(address, device)
            while self._late and self._late[0][0] <= time.monotonic():
                _, _, device, packet = heapq.heappop(self._late)
                self._write(device, packet)

    def _drain(self, source: bytes, device: int) -> None:
        for _ in range(_READS_PER_TURN):
            try:
                packet = os.read(device, _PACKET_BYTES_MAX)
            except OSError:  # no more for now
                return
            # IPv4 (RFC 791): version in the first byte, destination in bytes 16 to 19.
            if len(packet) >= 20 and packet[0] >> 4 == 4:
                self._carry(source, packet[16:20], packet)

    def _carry(self, source: bytes, target: bytes, packet: bytes) -> None:
        device, link = self._devices.get(target), self._links.get((source, target))
        if device is None:
            return
        if link is None:
            self._write(device, packet)
            return
        draw = self._random.random
        if draw() < link.loss:
            self.lost += 1
            return
        for _ in range(2 if draw() < link.duplicate else 1):
            delay = link.delay + link.jitter * (2 * draw() - 1)
            if delay <= 0 or draw() < link.reorder:
                self._write(device, packet)
            elif len(self._late) < _LATE_PACKETS_MAX:
                due = time.monotonic() + delay
                heapq.heappush(self._late, (due, next(self._count), device, packet))

    def _write(self, device: int, packet: bytes) -> None:
        try:
            os.write(device, packet)
        except OSError:  # its queue is full, and networks drop packets then
            self.lost += 1
        else:
            self.passed += 1
