"""`python -m tests.system.torture.attack`: attacks a node while an honest caller registers names.

The attackers send unfinished requests and random bytes, do not read answers, and stop during
handshakes. The test fails if the node ends or exceeds the memory limit, if an honest call fails, or
if more than 1 % of the honest calls take longer than a second.

With --callers, the node uses TLS and requires tokens. Half of the attackers then have one.

Exit codes: 0 the test passed; 1 it failed.
"""

import argparse
import asyncio
import multiprocessing
import random
import ssl
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any, NamedTuple

from google.protobuf.message import Message
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.exceptions import H2Error

from namestore import NameStore
from namestore.certificates import AUTHORITY_FILE
from namestore.errors import NamestoreError
from namestore.v1 import registry_pb2 as pb
from namestore.v1 import session_pb2
from tests.support.certificates import Authority
from tests.support.servers import closed_port

_REGISTRY = "namestore.v1.NameRegistry"
_SESSION = "namestore.v1.Sessions/Session"
_HEALTH = "grpc.health.v1.Health"
_REQUEST_BYTES = 2 * 1024 * 1024  # a legal size
_ROUND_SECONDS = 5.0  # then a connection is replaced
_ANSWER_SECONDS_MAX = 1.0
# Share of the memory limit from which the node closes connections (`memory_bytes_max`).
_MEMORY_PART = 0.5
_CONFIG = """
[cluster]
name = "attacked"
starts_open = true
[[nodes]]
id = "n1"
grpc = "{address}"
raft = "{raft}"
data_dir = "data"
[limits]
memory_bytes_max = {memory}
"""
_CALLERS = """
[callers]
certificate = "{certificate}"
key = "{key}"
[[callers.tokens]]
name = "honest"
sha256 = "{honest}"
may = ["*"]
[[callers.tokens]]
name = "attacker"
sha256 = "{attacker}"
may = ["*"]
"""


class Target(NamedTuple):
    """A node.

    Attributes:
        address: host:port.
        authority: The authority of its certificate. Empty: no TLS.
        token: The caller's token. Empty: none.
    """

    address: str
    authority: str = ""
    token: str = ""

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Opens a connection for HTTP/2."""
        host, port = self.address.rsplit(":", 1)
        context = None
        if self.authority:
            context = ssl.create_default_context(cafile=self.authority)
            context.set_alpn_protocols(["h2"])
        return await asyncio.open_connection(host, int(port), ssl=context)


class Stranger:
    """A connection that follows HTTP/2, but otherwise misbehaves."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._h2 = H2Connection(H2Configuration(client_side=True))
        self._unsent: dict[int, memoryview] = {}

    async def run(self, method: str, calls: int, data: bytes) -> None:
        """Starts calls, and sends as much of the data as the node accepts. Reads no answers."""
        reader, writer = await self._target.connect()
        try:
            self._h2.initiate_connection()
            writer.write(self._h2.data_to_send())
            self._h2.receive_data(await reader.read(65536))
            for _ in range(min(calls, self._h2.remote_settings.max_concurrent_streams)):
                stream = self._h2.get_next_available_stream_id()
                self._h2.send_headers(stream, _headers(method, self._target.token))
                self._unsent[stream] = memoryview(data)
            while True:
                self._send()
                writer.write(self._h2.data_to_send())
                await writer.drain()
                data = await reader.read(65536)
                if not data:
                    return
                self._h2.receive_data(data)
        finally:
            writer.close()

    def _send(self) -> None:
        for stream, data in self._unsent.items():
            with suppress(H2Error):  # the node has ended it
                while data and (room := self._h2.local_flow_control_window(stream)):
                    size = min(len(data), room, 16384)
                    self._h2.send_data(stream, bytes(data[:size]))
                    data = data[size:]
                self._unsent[stream] = data


def _headers(method: str, token: str) -> list[tuple[str, str]]:
    return [
        *([("authorization", f"Bearer {token}")] if token else ()),
        (":method", "POST"),
        (":scheme", "http"),
        (":path", f"/{method}"),
        (":authority", "x"),
        ("te", "trailers"),
        ("content-type", "application/grpc"),
    ]


def _framed(request: Message) -> bytes:
    body = request.SerializeToString()
    return b"\0" + struct.pack(">I", len(body)) + body


async def _call(method: str, calls: int, data: bytes, target: Target) -> None:
    await Stranger(target).run(method, calls, data)


async def _raw(target: Target, data: bytes) -> None:
    """Sends some bytes, and then nothing."""
    reader, writer = await Target(target.address).connect()
    writer.write(data)
    await reader.read()
    writer.close()


_UNFINISHED = b"\0" + struct.pack(">I", _REQUEST_BYTES + 1) + bytes(_REQUEST_BYTES)
# Their records contain a megabyte in total.
_NAMES = [f"user:before-{number}" for number in range(1000)]
_LOOKUPS = session_pb2.SessionRequest.Lookups(ids=range(1000), names=_NAMES)
_CALLS = {
    "unfinished requests": (f"{_REGISTRY}/RegisterMany", 100, _UNFINISHED),
    "unfinished frames": (_SESSION, 100, _UNFINISHED),
    "unfinished health checks": (f"{_HEALTH}/Check", 100, _UNFINISHED),
    "calls without a request": (f"{_REGISTRY}/Register", 10_000, b""),
    "watches never read": (
        f"{_REGISTRY}/Watch",
        1000,
        _framed(pb.WatchRequest(from_revision=1)),
    ),
    "exports never read": (f"{_REGISTRY}/Export", 100, _framed(pb.ExportRequest())),
    "sessions never read": (
        _SESSION,
        20,
        _framed(session_pb2.SessionRequest(lookups=_LOOKUPS)),
    ),
    "answers never read": (
        f"{_REGISTRY}/LookupMany",
        20,
        _framed(pb.LookupManyRequest(names=_NAMES)),
    ),
}
Attack = Callable[[Target], Coroutine[Any, Any, None]]
ATTACKS: dict[str, Attack] = {
    **{name: partial(_call, *what) for name, what in _CALLS.items()},
    "half a handshake": lambda target: _raw(target, b"\x16\x03\x01\x02\x00\x01"),
    "silence": lambda target: _raw(target, b""),
    "random bytes": lambda target: _raw(target, random.randbytes(10_000)),
}


async def _repeat(attack: Attack, target: Target, until: float) -> None:
    while time.monotonic() < until:
        with suppress(OSError, H2Error, TimeoutError):
            async with asyncio.timeout(_ROUND_SECONDS):
                await attack(target)
        await asyncio.sleep(0.05)


def _attack(targets: list[Target], names: list[str], until: float) -> None:
    """Runs several connections of each attack in this process."""

    async def run() -> None:
        await asyncio.gather(
            *(_repeat(ATTACKS[name], target, until) for name in names for target in targets)
        )

    asyncio.run(run())


@contextmanager
def _node(directory: Path, target: Target, memory_mib: int) -> Iterator[int]:
    """Runs a single node. Yields its pid."""
    config = _CONFIG.format(
        address=target.address,
        raft=closed_port(),
        memory=int(memory_mib * _MEMORY_PART) << 20,
    )
    if target.authority:
        files = Authority(directory).issue("n1")
        tokens = {name: sha256(name.encode()).hexdigest() for name in ("honest", "attacker")}
        config += _CALLERS.format(certificate=files.certificate, key=files.key, **tokens)
    file = directory / "cluster.toml"
    file.write_text(config)
    command = [sys.executable, "-m", "namestore", "server", "--config", str(file), "--node", "n1"]
    node = subprocess.Popen([*command, "--log-level", "error"])
    try:
        yield node.pid
        if node.poll() is not None:
            raise RuntimeError(f"the node ended with {node.returncode}")
    finally:
        node.kill()
        node.wait()


def _memory_mib(pid: int, field: str) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) // 1024 for line in lines if line.startswith(field))


def _honest_calls(store: NameStore, until: float) -> tuple[list[float], Counter[str]]:
    """Registers names. Returns the seconds that each call took, and the errors."""
    took, failed = list[float](), Counter[str]()
    while time.monotonic() < until:
        began = time.monotonic()
        try:
            store.register(f"user:{len(took)}", "honest")
        except NamestoreError as error:
            failed[type(error).__name__] += 1
        took.append(time.monotonic() - began)
        time.sleep(0.02)
    return took, failed


def main() -> int:
    """Runs the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.system.torture.attack", description=__doc__
    )
    parser.add_argument("--minutes", type=float, default=10.0)
    parser.add_argument("--memory", type=int, default=256, help="limit in MiB (256)")
    parser.add_argument("--only", choices=ATTACKS, action="append", help="run only these attacks")
    parser.add_argument("--callers", action="store_true", help="require tokens")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as made:
        directory, honest = Path(made), Target(closed_port())
        if arguments.callers:
            honest = Target(honest.address, str(directory / AUTHORITY_FILE), "honest")
        with _node(directory, honest, arguments.memory) as pid:
            return _run(arguments, honest, pid)


def _run(arguments: argparse.Namespace, honest: Target, pid: int) -> int:
    """Attacks a node and prints the result. Returns the exit code."""
    attackers = [honest._replace(token=honest.token and token) for token in ("", "attacker")]
    names = arguments.only or list(ATTACKS)
    with NameStore(
        honest.address, timeout=5, tls=honest.authority or None, token=honest.token or None
    ) as store:
        deadline = time.monotonic() + 30
        while not store.cluster.status()[0].node:
            if time.monotonic() > deadline:
                raise RuntimeError("the node does not start")
            time.sleep(0.1)
        known = [f"user:before-{number}" for number in range(1000)]
        store.register_many(known, "honest", payload=bytes(1024))
        idle = _memory_mib(pid, "VmRSS")
        until = time.monotonic() + arguments.minutes * 60
        processes = [
            multiprocessing.get_context("spawn").Process(
                target=_attack, args=(attackers, names[part::2], until)
            )
            for part in range(min(2, len(names)))
        ]
        for process in processes:
            process.start()
        took, failed = _honest_calls(store, until)
        for process in processes:
            process.join()
        warnings = [
            each.node.warnings if each.node else each.error for each in store.cluster.status()
        ]
        most, last = _memory_mib(pid, "VmHWM"), _memory_mib(pid, "VmRSS")
    slow = sorted(took)[int(len(took) * 0.99)]
    sys.stdout.write(
        f"{len(took)} honest calls, 99 % within {slow * 1000:.0f} ms, failed: {dict(failed)}\n"
        f"memory: {idle} MiB before, at most {most}, {last} afterwards\n{warnings}\n"
    )
    return int(slow > _ANSWER_SECONDS_MAX or most > arguments.memory or bool(failed))


if __name__ == "__main__":
    sys.exit(main())
