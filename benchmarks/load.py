"""One process of callers, which `generating` starts.

It calls a system and times each call. Every answer is checked, and a wrong one ends the round with
an error. Failed calls are counted.
"""

from __future__ import annotations

import asyncio
import gc
import random
import resource
import signal
import threading
import time
import traceback
from array import array
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from multiprocessing.connection import Connection
from typing import Any, cast

from benchmarks.names import RESERVED, NewNames, seen_name
from benchmarks.peers.catalogue import PEERS
from benchmarks.peers.interface import (
    PLAIN_KINDS,
    Address,
    AsyncPeer,
    BenchmarkError,
    BlockingPeer,
    PlainPeer,
    WorkerPeer,
)
from benchmarks.samples import Outcome

_WRITES_IN_READ_MOSTLY = 0.1
_ABSENT = 0.5
_TAKEN, _NOT_ASCII, _RESERVED = 0.05, 0.02, 0.01  # shares of the mixed workload
_STOCK_BATCH, _STOCK_CALLERS = 500, 8
_AFTER_FAILURE_SECONDS = 0.01


@dataclass(frozen=True, slots=True)
class Task:
    """What one process does.

    Attributes:
        peer: By its name in the catalogue.
        address: Where it is.
        kind: register; mixed (some names are taken, reserved or not ASCII); sign-up; check;
            reserve; release; each and all (batches); lookup; read-mostly; grpc, http and
            http-sign-up (plain calls).
        callers: Asyncio tasks, or threads.
        workers: Whether each caller is a process with a blocking client of its own.
        batch: Names in one call, of `each` and `all`.
        seconds: Timed.
        prefix: The seed of new names; it must differ between rounds.
        seen: The number of names that were loaded; see `seen_name`.
    """

    peer: str
    address: Address
    kind: str
    callers: int = 1
    workers: bool = False
    batch: int = 1
    seconds: float = 5.0
    prefix: str = "new"
    seen: int = 0


class Call:
    """A call of the client, and what it must answer."""

    __slots__ = ("_argument", "_call", "_expected")

    def __init__(self, call: Callable[[Any], Any], argument: Any, expected: object) -> None:
        self._call, self._argument, self._expected = call, argument, expected

    def __call__(self) -> Any:
        return self._call(self._argument)

    def check(self, answer: object) -> None:
        if answer != self._expected:
            raise BenchmarkError(f"{self._argument!r}: {answer!r}, not {self._expected!r}")


class Calls:
    """What the callers of one process do next; not to be asked by two threads at once."""

    def __init__(self, client: Any, task: Task) -> None:
        self._client, self._task = client, task
        self._random = random.Random(task.prefix)
        self._names = NewNames(f"{task.prefix}/names")
        self._held: list[str] = []
        # Made before: what is done between two calls is done at the cost of the servers.
        self._seen = [seen_name(number) for number in range(task.seen)]
        makers = {
            "register": self._register,
            "grpc": self._register,
            "http": self._register,
            "http-sign-up": self._register,
            "mixed": self._mixed,
            "sign-up": lambda: Call(client.sign_up, self._names.ascii(), True),
            "check": lambda: self._ask(client.is_taken),
            "reserve": lambda: Call(client.reserve, self._names.ascii(), True),
            "release": self._release,
            "each": lambda: Call(client.register_each, self._batch(task.batch), task.batch),
            "all": lambda: Call(client.register_all, self._batch(task.batch), True),
            "lookup": lambda: self._ask(client.lookup),
            "read-mostly": self._read_mostly,
        }
        self.next: Callable[[], Call] = makers[task.kind]

    async def stock(self, seconds: float) -> None:
        """Registers names in batches for that long, so that they can be released."""
        ends = time.monotonic() + seconds

        async def caller() -> None:
            while time.monotonic() < ends:
                names = self._batch(_STOCK_BATCH)
                call = Call(self._client.register_each, names, len(names))
                call.check(await call())
                self._held += names

        await asyncio.gather(*(caller() for _ in range(_STOCK_CALLERS)))

    def _batch(self, size: int) -> list[str]:
        return [self._names.ascii() for _ in range(size)]

    def _register(self) -> Call:
        return Call(self._client.register, self._names.ascii(), True)

    def _mixed(self) -> Call:
        drawn = self._random.random()
        if drawn < _TAKEN:
            return Call(self._client.register, self._random.choice(self._seen), False)
        if drawn < _TAKEN + _RESERVED:
            return Call(self._client.register, self._random.choice(RESERVED), False)
        if drawn < _TAKEN + _RESERVED + _NOT_ASCII:
            return Call(self._client.register, self._names.not_ascii(), True)
        return self._register()

    def _release(self) -> Call:
        if not self._held:
            raise BenchmarkError("all names were released before the end of the round")
        return Call(self._client.release, self._held.pop(), True)

    def _ask(self, is_taken: Callable[[str], Any]) -> Call:
        drawn = self._random.random()
        if drawn < _ABSENT:
            return Call(is_taken, self._names.ascii(), False)
        place = (drawn - _ABSENT) / (1 - _ABSENT) * len(self._seen)
        return Call(is_taken, self._seen[int(place)], True)

    def _read_mostly(self) -> Call:
        is_write = self._random.random() < _WRITES_IN_READ_MOSTLY
        return self._register() if is_write else self._ask(self._client.lookup)


class Meter:
    """Times the calls that end between two moments, and the process's CPU in between."""

    def __init__(self, task: Task, begins: float) -> None:
        self.begins, self.ends = begins, begins + task.seconds
        self._latencies = array("d")
        self._cpu = [0.0, 0.0]
        self._failed, self._failure = 0, ""

    def add(self, began: float, ended: float) -> None:
        if self.begins <= ended < self.ends:
            self._latencies.append(ended - began)

    def add_failure(self, error: Exception) -> None:
        """Counts a call that raised; an answer that is wrong is not one, and raised again."""
        if isinstance(error, BenchmarkError):
            raise error
        self._failed += 1
        if not self._failure:
            self._failure = " ".join(f"{type(error).__name__}: {error}".split())

    def mark(self, index: int) -> None:
        used = resource.getrusage(resource.RUSAGE_SELF)
        self._cpu[index] = used.ru_utime + used.ru_stime

    def outcome(self, task: Task) -> Outcome:
        return Outcome(
            names=len(self._latencies) * task.batch,
            seconds=task.seconds,
            cpu_seconds=self._cpu[1] - self._cpu[0],
            latencies_us=[round(seconds * 1e6) for seconds in self._latencies],
            failed=self._failed,
            failure=self._failure,
        )


async def run_async(task: Task, runner: Connection) -> Outcome:
    """Callers that are asyncio tasks of one loop."""
    client: Any
    if task.kind in PLAIN_KINDS:
        plain = cast("type[PlainPeer]", PEERS[task.peer])
        client = await plain.connect_plain(task.address, task.callers, task.kind)
    else:
        peer = cast("type[AsyncPeer]", PEERS[task.peer])
        client = await peer.connect(task.address, task.callers)
    calls, clock = Calls(client, task), time.monotonic
    if task.kind == "release":
        # Batches are much faster than releases, so this also covers the warm-up.
        await calls.stock(max(task.seconds, 0.5))
    meter = Meter(task, await asyncio.to_thread(agree_on_begin, runner))

    async def caller() -> None:
        while (began := clock()) < meter.ends:
            call = calls.next()
            try:
                call.check(await call())
                meter.add(began, clock())
            except Exception as error:  # noqa: BLE001 - a library's own; counted, and shown
                meter.add_failure(error)
                await asyncio.sleep(_AFTER_FAILURE_SECONDS)

    loop = asyncio.get_running_loop()
    for index, moment in enumerate((meter.begins, meter.ends)):
        loop.call_later(moment - clock(), meter.mark, index)
    await asyncio.gather(*(caller() for _ in range(task.callers)))
    await asyncio.sleep(0.01)  # past the second mark, if the last call ended just before
    await asyncio.to_thread(agree_on_end, runner)
    await client.close()
    return meter.outcome(task)


def run_threads(task: Task, runner: Connection) -> Outcome:
    """Callers that are threads. A worker has one."""
    client: Any
    if task.workers:
        client = cast("type[WorkerPeer]", PEERS[task.peer]).connect_worker(task.address)
        client.is_taken(seen_name(0))  # it connects now, and not while the calls are timed
    else:
        peer = cast("type[BlockingPeer]", PEERS[task.peer])
        client = peer.connect_blocking(task.address, task.callers)
    calls, lock, clock = Calls(client, task), threading.Lock(), time.monotonic
    meter = Meter(task, agree_on_begin(runner))

    def caller() -> None:
        while (began := clock()) < meter.ends:
            with lock:
                call = calls.next()
            try:
                call.check(call())
                meter.add(began, clock())
            except Exception as error:  # noqa: BLE001 - a library's own; counted, and shown
                meter.add_failure(error)
                time.sleep(_AFTER_FAILURE_SECONDS)

    with ThreadPoolExecutor(task.callers) as pool:
        waiting = [pool.submit(caller) for _ in range(task.callers)]
        for index, moment in enumerate((meter.begins, meter.ends)):
            time.sleep(max(0.0, moment - clock()))
            meter.mark(index)
        for each in waiting:
            each.result()
    agree_on_end(runner)
    client.close()
    return meter.outcome(task)


def agree_on_begin(runner: Connection) -> float:
    """Tells the runner that this process is ready; when the timing begins, on the monotonic clock.

    All processes of a machine share that clock. Until then the callers already call, to warm up.
    """
    runner.send("ready")
    return float(runner.recv())


def agree_on_end(runner: Connection) -> None:
    """Keeps the connections until the runner has seen what the servers used for them.

    Some have a process for each, which takes its figures with it.
    """
    runner.send("called")
    runner.recv()


def main(task: Task, runner: Connection) -> None:
    """Runs a task. Its last message to the runner is an `Outcome` or a `BenchmarkError`."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for the runner, which ends us
    gc.freeze()
    try:
        if task.workers or hasattr(PEERS[task.peer], "connect_blocking"):
            runner.send(run_threads(task, runner))
        else:
            runner.send(asyncio.run(run_async(task, runner)))
    except Exception:  # noqa: BLE001 - the runner reports it
        runner.send(BenchmarkError(f"the callers failed:\n{traceback.format_exc()}"))
