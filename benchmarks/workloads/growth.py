"""Measures the cost of existing names, and how they affect the speed.

Each size has a cluster of its own. The clusters of one system run side by side and are called in
turn, once all are idle, because background compaction would slow down the others.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial

from benchmarks.generating import generate
from benchmarks.machine import available_bytes
from benchmarks.peers.catalogue import PEERS
from benchmarks.peers.interface import BenchmarkError, Peer, failures_of_peers, renew
from benchmarks.processes import cpu_seconds, disk_bytes, memory_bytes, pids_of, wait_for_rest
from benchmarks.samples import DISK, LOADING, MEMORY, SERVER_CPU
from benchmarks.workloads.calls import WORKLOADS
from benchmarks.workloads.context import Context, Plan, in_turn, say
from benchmarks.workloads.loading import load_names

COST, COST_TITLE = "cost", "cost of each name"
_MEMORY_SHARE_MAX = 0.8
_CALLS = {calls.name: calls for calls in WORKLOADS if calls.name in ("256", "batch")}


def workload_name(kind: str, size: int) -> str:
    """Of the throughput with so many names present."""
    return f"{kind}@{size}"


def titles(sizes: Sequence[int]) -> dict[str, str]:
    """Of all workloads here, by name."""
    found = {workload_name(COST, size): f"{COST_TITLE}: {size:,} names" for size in sizes if size}
    for kind, what in (("256", "256 callers register"), ("batch", "batches")):
        for size in sizes:
            found[workload_name(kind, size)] = f"{what}, {size:,} names present"
    return found


def run(context: Context, wanted: Sequence[str]) -> None:
    """All sizes of one peer, then the next peer."""
    for name in wanted:
        with ExitStack() as running:
            peers = _fill(context, name, running)
            for kind in _CALLS:
                _measure(context, kind, peers)


def _fill(context: Context, name: str, running: ExitStack) -> dict[int, Peer]:
    """Starts a cluster for each size, which ends with `running`, and fills it."""
    filled: dict[int, Peer] = {}
    expected_bytes = 0.0  # for each name, by what was seen at the size before
    for size in context.plan.sizes:
        if expected_bytes * size > _MEMORY_SHARE_MAX * available_bytes():
            need = f"about {expected_bytes * size / 2**30:.0f} GiB of memory would be needed"
            _give_up(context, name, size, need)
            continue
        try:
            with failures_of_peers(), ExitStack() as started:
                peer = started.enter_context(context.fleet.only(PEERS[name]()))
                if size:
                    expected_bytes = max(_load(context, peer, size), expected_bytes)
                running.push(started.pop_all())
            filled[size] = peer
        except BenchmarkError as error:
            _give_up(context, name, size, str(error))
    return filled


def _give_up(context: Context, name: str, size: int, why: str) -> None:
    def refuse() -> dict[str, float]:
        raise BenchmarkError(why)

    for workload in titles([size]):
        context.take(workload, name, 0, refuse)


def _measure(context: Context, kind: str, peers: dict[int, Peer]) -> None:
    """All rounds of one kind of call. A peer that fails to restart is dropped."""
    plan = context.plan
    for size, peer in list(peers.items()):
        try:
            renew([peer])
        except BenchmarkError as error:
            _give_up(context, peer.name, size, str(error))
            del peers[size]
    for number in range(plan.rounds):
        for size in in_turn(list(peers), number):
            wait_for_rest(pids_of(*peers.values()))
            prefix = f"{kind}/{size}/{number}"
            measure = partial(_call, peers[size], kind, plan, prefix)
            context.take(workload_name(kind, size), peers[size].name, number, measure)


def _call(peer: Peer, kind: str, plan: Plan, prefix: str) -> dict[str, float]:
    task = _CALLS[kind].task(peer, seconds=plan.seconds, batch=plan.batch, prefix=prefix)
    return generate(peer, task, plan.processes, plan.warm_seconds)


def _load(context: Context, peer: Peer, size: int) -> float:
    """Loads names and takes what they cost. Bytes of memory for each, on all nodes together."""
    say(f"{peer.name}: loading {size:,} names")
    servers = len(peer.pids())
    empty_memory, empty_cpu, _ = _used(peer)
    began = time.monotonic()
    asyncio.run(load_names(peer, size, context.plan.batch))
    seconds = time.monotonic() - began
    wait_for_rest(pids_of(peer))
    memory, cpu, disk = _used(peer)
    cost = {
        LOADING: size / seconds,
        SERVER_CPU: (cpu - empty_cpu) / size * 1e6,
        MEMORY: (memory - empty_memory) / size / servers,
        DISK: disk / size / servers,
    }
    context.take(workload_name(COST, size), peer.name, 0, lambda: cost)
    return cost[MEMORY] * servers


def _used(peer: Peer) -> tuple[float, float, float]:
    """Memory, CPU seconds and disk of all its servers together."""
    pids = pids_of(peer)
    disk = sum(disk_bytes(path) for path in peer.data().values())
    return memory_bytes(pids), cpu_seconds(pids), disk
