"""Measures namestore beside its alternatives: `python -m benchmarks`, or `make bench`.

This module has the command line and the order of a run. It skips peers that are not installed, and
says what they need. Invariant: every process that it starts is stopped, also on Ctrl-C. A report
always comes from a single run.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Sequence
from pathlib import Path

from benchmarks import interruption, machine
from benchmarks.fleet import Fleet, choose
from benchmarks.peers.catalogue import PEERS
from benchmarks.peers.interface import BenchmarkError, failures_of_peers, renew
from benchmarks.report import NO_POLICY, comparison, engines, publish
from benchmarks.samples import PeerNote, Results
from benchmarks.workloads import calls, growth, outage
from benchmarks.workloads.context import Context, Plan, say
from benchmarks.workloads.loading import load_names
from benchmarks.workloads.verify import verify

_ROOT = Path(__file__).resolve().parents[1]
_SCRATCH = _ROOT / "build" / "benchmarks"
_DISK = Path("/var/tmp")  # noqa: S108 - on a disk, unlike /tmp on many systems; mkdtemp inside
_CALLS = {workload.name: workload for workload in calls.WORKLOADS}
_KINDS = (*_CALLS, "outage", "growth")
_DEFAULT_KINDS = (*_CALLS, "outage")
_DEFAULT_PEERS = ("namestore", NO_POLICY, "namestore-postgres", "etcd", "postgres")
_QUICK = Plan(rounds=1, seconds=0.5, warm_seconds=0.2, sizes=(0, 20_000))


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    """The command line; see --help."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__.split(":")[0])
    add = parser.add_argument
    add("--quick", action="store_true", help="one short round, to see that everything works")
    add("--peers", type=_words, help=f"of {', '.join(PEERS)} [{','.join(_DEFAULT_PEERS)}]")
    add("--workloads", type=_words, help=f"of {', '.join(_KINDS)} [all except growth]")
    add("--rounds", type=int, help=f"of each workload [{Plan().rounds}]")
    add("--seconds", type=float, help=f"of each round of each peer [{Plan().seconds}]")
    add("--processes", type=int, default=1, help="of callers, for each peer [1]")
    add("--preload", type=_numbers, help="names already there, in growth [0,1000000]")
    add("--growth-peers", type=_words, default=("namestore", "etcd"), help="[namestore,etcd]")
    add("--directory", type=Path, default=_DISK, help=f"where the data goes [{_DISK}]")
    add(
        "--output",
        type=Path,
        help="where the report goes [docs; build/benchmarks if --quick, --peers or --workloads]",
    )
    add("--from-results", type=Path, help="write the report again from a benchmarks.json")
    return parser.parse_args(arguments)


def _words(text: str) -> tuple[str, ...]:
    return tuple(filter(None, text.split(",")))


def _numbers(text: str) -> tuple[int, ...]:
    return tuple(sorted({int(word.replace("_", "")) for word in text.split(",")}))


def plan_of(options: argparse.Namespace) -> Plan:
    """What the command line asks for, the rest as --quick or the full run has it."""
    base = _QUICK if options.quick else Plan()
    return Plan(
        rounds=options.rounds or base.rounds,
        seconds=options.seconds or base.seconds,
        warm_seconds=base.warm_seconds,
        processes=options.processes,
        sizes=options.preload or base.sizes,
    )


def measure(options: argparse.Namespace) -> Results:
    """Runs the benchmarks. The samples so far are saved in build/benchmarks after each workload."""
    plan, kinds = plan_of(options), _kinds(options)
    able, skipped = choose(options.peers or _DEFAULT_PEERS)
    for name, needed in skipped.items():
        say(f"SKIPPED: {name} is not installed. To install it: {needed}")
    with Fleet(options.directory) as fleet:
        if machine.is_memory(fleet.path):
            raise BenchmarkError(f"{fleet.path} is memory: syncs cost nothing there (--directory)")
        results = Results(
            machine.describe(fleet.path),
            _options(plan),
            skipped=skipped,
            warnings=_warnings(options),
        )
        context = Context(plan, fleet, results)
        for name in able:
            _start(context, name)
        for kind in kinds:
            say(f"{kind}:")
            _run(context, kind, options)
            results.save(_SCRATCH / "benchmarks.json")
    return results


def _kinds(options: argparse.Namespace) -> tuple[str, ...]:
    kinds: tuple[str, ...] = options.workloads or _DEFAULT_KINDS
    unknown = sorted(set(kinds) - set(_KINDS))
    if unknown:
        raise BenchmarkError(f"no workload {unknown[0]!r}; there are {', '.join(_KINDS)}")
    # Those that need the peers all running come first; the others run when these have ended.
    return tuple(kind for kind in _KINDS if kind in kinds)


def _warnings(options: argparse.Namespace) -> list[str]:
    quick = "This was a quick run: its rounds are too few and too short for reliable figures."
    return [text for text in (options.quick and quick, machine.busy()) if text]


def _options(plan: Plan) -> dict[str, str]:
    return {
        "rounds": f"{plan.rounds} of {plan.seconds:g} s, after {plan.warm_seconds:g} s of warm-up",
        "processes of callers": str(plan.processes),
        "names in a batch": str(plan.batch),
        "names loaded first": f"{plan.seen:,}; half of the look-ups ask for one of them",
    }


def _start(context: Context, name: str) -> None:
    """Starts a peer, and lets it take part if it grants each name once."""
    kind, results = PEERS[name], context.results
    say(f"starting {name}")
    try:
        with failures_of_peers():
            peer = context.fleet.start(name)
            interruption.check()
            asyncio.run(verify(peer))
            asyncio.run(load_names(peer, context.plan.seen, context.plan.batch))
            renew([peer])
    except BenchmarkError as error:
        say(f"SKIPPED: {name}: {error}")
        results.skipped[name] = f"it did not start, or gave a wrong answer: {error}"
        context.fleet.drop(name)
        return
    facts = kind.facts
    results.peers[name] = PeerNote(
        facts.title, peer.version(), facts.durable, facts.client, facts.batch, facts.lookup
    )


def _run(context: Context, kind: str, options: argparse.Namespace) -> None:
    results = context.results
    if kind in _CALLS:
        results.workloads[kind] = _CALLS[kind].title
        peers = list(results.peers)
        if not (options.peers or _CALLS[kind].shows_policy):  # it would lengthen the run by a fifth
            peers = [name for name in peers if name != NO_POLICY]
        calls.run(context, _CALLS[kind], peers)
    elif kind == "outage":
        _end_all(context)
        results.workloads[outage.NAME] = outage.TITLE
        outage.run(context, list(results.peers))
    elif kind == "growth":
        _end_all(context)
        results.workloads.update(growth.titles(context.plan.sizes))
        growth.run(context, [name for name in options.growth_peers if name in results.peers])


def _end_all(context: Context) -> None:
    for name in list(context.fleet.running):
        context.fleet.drop(name)


def main() -> int:
    options = parse(sys.argv[1:])
    is_partial = options.quick or options.peers or options.workloads
    output = options.output or (_SCRATCH if is_partial else _ROOT / "docs")
    for directory in (output, _SCRATCH):
        directory.mkdir(parents=True, exist_ok=True)
    interruption.listen()
    try:
        results = Results.load(options.from_results) if options.from_results else measure(options)
    except BenchmarkError as error:
        say(f"error: {error}")
        return 1
    except KeyboardInterrupt:
        say("interrupted; all servers were stopped")
        interruption.leave()
    print("\n".join([*comparison(results), "", *engines(results)]))
    for path in publish(results, output):
        say(f"wrote {path}")
    if failed := sum(bool(sample.error) for sample in results.samples):
        say(f"error: {failed} rounds failed; the report lists them")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
