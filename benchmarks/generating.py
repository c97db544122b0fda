"""Starts processes of callers (`load`), and adds up what they measured.

Processes are forked from one that has imported all clients, so that many workers start quickly.
"""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from benchmarks import load
from benchmarks.load import Task
from benchmarks.peers.interface import BenchmarkError, Peer, SelfCallingPeer
from benchmarks.processes import cpu_seconds, pids_of
from benchmarks.samples import (
    CLIENT_CORES,
    CLIENT_CPU,
    FAILED,
    P50,
    P99,
    RATE,
    SERVER_CPU,
    Outcome,
    percentile,
)

_GRACE_SECONDS = 60.0
_FAILED_SHARE_MAX = 0.05
_PROCESSES = multiprocessing.get_context("forkserver")
_PROCESSES.set_forkserver_preload([load.__name__])


def generate(peer: Peer, task: Task, processes: int, warm_seconds: float) -> dict[str, float]:
    """Lets callers call for a while.

    Args:
        peer: It runs.
        task: Of all processes together; its callers are shared out among them.
        processes: At most as many as there are callers. Workers are one process each.
        warm_seconds: Called, and not counted.

    Returns:
        The figures of a sample.

    Raises:
        BenchmarkError: A caller got another answer than it must get, or none.
    """
    if isinstance(peer, SelfCallingPeer) and task.kind in peer.own_kinds:
        before = cpu_seconds(pids_of(peer))
        outcome = peer.call(task.kind, task.callers, task.seconds)
        return figures([outcome], cpu_seconds(pids_of(peer)) - before)
    processes = task.callers if task.workers else min(processes, task.callers)
    tasks = [
        replace(task, callers=share, prefix=f"{task.prefix}/{index}")
        for index, share in enumerate(_shares(task.callers, processes))
    ]
    running = [Generator(each) for each in tasks]
    try:
        for generator in running:
            generator.wait_ready()
        begins = time.monotonic() + warm_seconds
        for generator in running:
            generator.begin(begins)
        servers = pids_of(peer)
        _sleep_until(begins)
        before = cpu_seconds(servers)
        _sleep_until(begins + task.seconds)
        spent = cpu_seconds(servers) - before
        for generator in running:
            generator.let_go()
        outcomes = [generator.outcome() for generator in running]
    finally:
        for generator in running:
            generator.end()
    return figures(outcomes, spent)


def figures(outcomes: Sequence[Outcome], server_seconds: float) -> dict[str, float]:
    """Adds up what processes found in the same time.

    Raises:
        BenchmarkError: No call ended in that time, or too many failed.
    """
    names = sum(outcome.names for outcome in outcomes)
    latencies = [each for outcome in outcomes for each in outcome.latencies_us]
    failed = sum(outcome.failed for outcome in outcomes)
    if failed > _FAILED_SHARE_MAX * len(latencies):
        why = next(outcome.failure for outcome in outcomes if outcome.failed)
        raise BenchmarkError(f"{failed} calls failed, {len(latencies)} did not; the first: {why}")
    if not names:
        raise BenchmarkError("no call ended while the callers counted")
    failures = {FAILED: failed / len(latencies) * 100} if failed else {}
    return {
        RATE: names / outcomes[0].seconds,
        P50: percentile(latencies, 50) / 1e3,
        P99: percentile(latencies, 99) / 1e3,
        SERVER_CPU: server_seconds / names * 1e6,
        CLIENT_CPU: sum(outcome.cpu_seconds for outcome in outcomes) / names * 1e6,
        CLIENT_CORES: max(outcome.cpu_seconds / outcome.seconds for outcome in outcomes),
        **failures,
    }


class Generator:
    """One process of callers.

    Call `wait_ready`, `begin`, `let_go` and `outcome` in this order, and always `end`. The first
    four raise `BenchmarkError` if the process has exited, or is a minute late.
    """

    def __init__(self, task: Task) -> None:
        self._patience = task.seconds + _GRACE_SECONDS
        self._pipe, theirs = _PROCESSES.Pipe()
        self._process = _PROCESSES.Process(target=load.main, args=(task, theirs), daemon=True)
        self._process.start()
        theirs.close()

    @property
    def pid(self) -> int:
        """Of the process."""
        assert self._process.pid is not None
        return self._process.pid

    def wait_ready(self) -> None:
        """Returns when its callers have their connections."""
        self._hear()

    def begin(self, moment: float) -> None:
        """Lets its callers call at once, and count from that moment of the monotonic clock on."""
        self._say(moment)

    def let_go(self) -> None:
        """Lets it end, once all its calls are answered."""
        self._hear()
        self._say("end")

    def outcome(self) -> Outcome:
        """What it found, once it was let go."""
        found: Outcome = self._hear()
        return found

    def end(self) -> None:
        """Whatever it does, it ends."""
        self._process.kill()
        self._process.join()
        self._pipe.close()

    def _say(self, message: object) -> None:
        with suppress(ConnectionError):  # `_hear` reports it
            self._pipe.send(message)

    def _hear(self) -> Any:
        try:
            if not self._pipe.poll(self._patience):
                raise BenchmarkError(f"the callers gave no answer within {self._patience:g} s")
            message = self._pipe.recv()
        except (EOFError, ConnectionError):
            raise BenchmarkError("the process of the callers has ended") from None
        if isinstance(message, BenchmarkError):
            raise message
        return message


def _shares(callers: int, processes: int) -> list[int]:
    return [callers // processes + (index < callers % processes) for index in range(processes)]


def _sleep_until(moment: float) -> None:
    time.sleep(max(0.0, moment - time.monotonic()))
