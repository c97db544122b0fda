"""Concurrent callers. All systems run at the same time and are called in turn."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from functools import partial

from benchmarks.generating import generate
from benchmarks.load import Task
from benchmarks.peers.interface import SIGN_UP_KINDS, Peer
from benchmarks.workloads.context import Context, in_turn


@dataclass(frozen=True, slots=True)
class Calls:
    """One workload.

    Attributes:
        batched: Whether each call is for a whole batch of names.
        workers: Whether each caller is a process; see `Task`.
        shows_policy: Whether a full run also measures namestore without a policy.
    """

    name: str
    title: str
    kind: str
    callers: int
    batched: bool = False
    workers: bool = False
    shows_policy: bool = False

    def suits(self, peer: Peer) -> bool:
        """Whether a peer supports the workload."""
        return self.kind in peer.kinds and (not self.workers or peer.kinds >= SIGN_UP_KINDS)

    def task(self, peer: Peer, *, seconds: float, batch: int, prefix: str, seen: int = 0) -> Task:
        """It, for a peer that runs; the arguments are as in `Task`."""
        return Task(
            peer=peer.name,
            address=peer.address(),
            kind=self.kind,
            callers=self.callers,
            workers=self.workers,
            batch=batch if self.batched else 1,
            seconds=seconds,
            prefix=prefix,
            seen=seen,
        )


# Workloads that send batches come last, because etcd is slower afterwards: see `Etcd.renew`.
WORKLOADS = (
    Calls("sign-up-workers", "16 workers sign up", "sign-up", 16, workers=True),
    Calls("sign-up-worker", "one worker signs up", "sign-up", 1, workers=True),
    Calls("register-workers", "16 workers register", "register", 16, workers=True),
    Calls("check-workers", "16 workers check", "check", 16, workers=True),
    Calls("sign-up", "256 callers sign up", "sign-up", 256),
    Calls("one", "one caller registers", "register", 1),
    Calls("64", "64 callers register", "register", 64),
    Calls("256", "256 callers register", "register", 256, shows_policy=True),
    Calls("mixed", "256 callers register; 5 % taken, 2 % not ASCII, 1 % reserved", "mixed", 256),
    Calls("reserve", "256 callers reserve, then confirm", "reserve", 256),
    Calls("grpc", "63 unary gRPC calls, over all nodes", "grpc", 63),
    Calls("http", "63 HTTP requests, over all nodes", "http", 63),
    Calls("http-sign-up", "63 sign-ups over HTTP, over all nodes", "http-sign-up", 63),
    Calls("lookup", "256 callers look up, linearizable", "lookup", 256),
    Calls("read-mostly", "256 callers, 90 % look-ups and 10 % registrations", "read-mostly", 256),
    Calls("release", "256 callers release", "release", 256),
    Calls(
        "batch",
        "8 callers register batches, independent",
        "each",
        8,
        batched=True,
        shows_policy=True,
    ),
    Calls("batch-all", "8 callers register batches, all or nothing", "all", 8, batched=True),
)


def run(context: Context, workload: Calls, names: Collection[str]) -> None:
    """Runs all rounds of one workload on those of the named peers that support it."""
    plan = context.plan
    running = context.fleet.running
    peers = [running[name] for name in names if workload.suits(running[name])]
    for number in range(plan.rounds):
        for peer in in_turn(peers, number):
            task = workload.task(
                peer,
                seconds=plan.seconds,
                batch=plan.batch,
                prefix=f"{workload.name}/{number}",
                seen=plan.seen,
            )
            measure = partial(generate, peer, task, plan.processes, plan.warm_seconds)
            context.take(workload.name, peer.name, number, measure)
