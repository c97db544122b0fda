"""Runs many seeds in parallel, reports failures, and reduces failing runs."""

import multiprocessing
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor, as_completed
from dataclasses import dataclass, field, fields
from functools import partial
from itertools import islice
from typing import Any

from namestore.server.engines.raft.settings import Bounds
from tests.system.simulation.attempt import Ending, attempt
from tests.system.simulation.mutants import HUNTED_WITH
from tests.system.simulation.plan import DiskFaults, LineFaults, LinkFaults, Lives, Plan
from tests.system.simulation.run import Result

Say = Callable[[str], None]

_SAYS_EVERY_S = 15.0
# Start new processes after this many seeds, because each run leaks some memory.
_SEEDS_OF_A_PROCESS = 200


@dataclass
class Tally:
    """The combined results of many runs."""

    began: float = field(default_factory=time.monotonic)
    found: list[Ending] = field(default_factory=list)
    results: list[Result] = field(default_factory=list)

    def summary(self) -> str:
        """Returns a summary in one line."""
        results, wall = self.results, max(time.monotonic() - self.began, 1e-9)
        hours = sum(result.seconds for result in results) / 3600
        told = [
            f"{len(results) + len(self.found)} seeds, {len(self.found)} violations",
            f"{hours:.2f} simulated hours in {wall:.0f} s",
        ]
        numbers = ("events", "messages", "operations", "elections", "kills", "snapshots")
        told += [f"{sum(getattr(result, what) for result in results)} {what}" for what in numbers]
        if waits := sorted(result.recovery_s for result in results):
            middle, last = waits[len(waits) // 2], waits[-1]
            told.append(f"all served {middle:.1f} s after the last fault, at most {last:.1f}")
        counts = sum((Counter(result.counts) for result in results), Counter())
        return ", ".join([*told, *(f"{count} {what}" for what, count in sorted(counts.items()))])


def sweep(
    seeds: Iterable[int],
    jobs: int,
    subject: str = "",
    say: Say = print,
    seconds_max: float = float("inf"),
    settings: Mapping[str, Any] | None = None,
) -> Tally:
    """Runs the seeds. Reports each failure at once, with the command that replays it.

    Args:
        seconds_max: No run starts after this wall-clock time.
        settings: Settings that override those of every seed.
    """
    tally = Tally()
    said_at = tally.began
    try:
        for ending in endings(seeds, jobs, subject, settings):
            if ending.result is not None:
                tally.results.append(ending.result)
            else:
                tally.found.append(ending)
                again, smaller = (command(verb, ending.plan, subject) for verb in _AGAIN)
                say(f"seed {ending.plan.seed}: {ending.told}\n  {again} --trace\n  {smaller}")
            now = time.monotonic()
            if now - tally.began > seconds_max:
                break
            if now - said_at > _SAYS_EVERY_S:
                said_at = now
                say(f"... {len(tally.results)} seeds in {now - tally.began:.0f} s")
    finally:
        say(tally.summary())
    return tally


_AGAIN = ("replay", "shrink")


def command(verb: str, plan: Plan, subject: str = "") -> str:
    """Returns the command that replays or reduces a run."""
    with_subject = f" --subject {subject}" if subject else ""
    return f"python -m tests.system.simulation {verb} {plan.arguments()}{with_subject}"


def endings(
    seeds: Iterable[int], jobs: int, subject: str = "", settings: Mapping[str, Any] | None = None
) -> Iterator[Ending]:
    """Yields the results of the seeds, in any order.

    Raises:
        BrokenProcessPool: A process died, so the result of its run is unknown.
    """
    run = partial(_run, subject, settings)
    if jobs <= 1:
        yield from map(run, seeds)
        return
    left = iter(seeds)
    while some := list(islice(left, jobs * _SEEDS_OF_A_PROCESS)):
        pool = ProcessPoolExecutor(
            jobs,
            multiprocessing.get_context("fork"),
            initializer=signal.signal,  # only the parent process handles Ctrl-C
            initargs=(signal.SIGINT, signal.SIG_IGN),
        )
        try:
            for ended in as_completed([pool.submit(run, seed) for seed in some]):
                yield ended.result()
        finally:
            pool.shutdown(cancel_futures=True)


def _run(subject: str, settings: Mapping[str, Any] | None, seed: int) -> Ending:
    return attempt(Plan.draw(seed, settings), subject)


def hunt(subject: str, first: int, seeds_max: int, jobs: int) -> Ending | None:
    """Runs seeds with a planted fault until one finds it. Returns None if none does."""
    found = endings(range(first, first + seeds_max), jobs, subject, HUNTED_WITH.get(subject))
    return next((ending for ending in found if ending.check), None)


# -- reducing runs ----------------------------------------------------------------------------

# The simplest value of each setting, tried first. Settings that are missing here are halved
# instead.
_SIMPLEST: dict[str, Any] = {
    "affinity": 0.0,
    "client_loss": 0.0,
    "gives_up": 0.0,
    "many": 0.0,
    "sessions": 1,
    "inbox": 0,
    "size": 3,
} | {
    f"{part}.{f.name}": getattr(values, f.name)
    for part, values in (
        ("links", LinkFaults()),
        ("lines", LineFaults()),
        ("disk", DiskFaults()),
        ("lives", Lives()),
        ("bounds", Bounds()),
    )
    for f in fields(values)
}


def shrink(plan: Plan, subject: str, say: Say, runs_max: int = 300) -> Iterator[Ending]:
    """Yields the result of the plan, then of ever simpler plans that fail the same check.

    The last one is the simplest that was found within `runs_max` runs.
    """
    best = attempt(plan, subject)
    yield best
    runs, smaller = 1, bool(best.check)
    while smaller:
        smaller = False
        changed: set[str] = set()  # the remaining steps are based on older values of these
        for settings in _smaller(best.plan):
            if changed & settings.keys():
                continue
            if runs >= runs_max:
                return
            runs += 1
            tried = attempt(best.plan.changed(settings), subject)
            if tried.check == best.check:
                best, smaller = tried, True
                changed |= settings.keys()
                say(f"still fails: {command('replay', best.plan, subject)}")
                yield best


def _smaller(plan: Plan) -> Iterator[dict[str, Any]]:
    """Yields simplifications of a plan, the most effective ones first."""
    settings = plan.settings()
    for path, value in settings.items():
        if path.startswith("every.") and value is not None:
            yield {path: None}
    if plan.span > 1:
        yield {"span": plan.span / 2}
        yield {"span": plan.span * 0.8}
    if plan.clients > 1:
        yield {"clients": max(1, plan.clients // 2)}
        yield {"clients": plan.clients - 1}
    if plan.names > 1:
        yield {"names": 1}
    for path, simplest in _SIMPLEST.items():
        if settings[path] != simplest:
            yield {path: simplest}
