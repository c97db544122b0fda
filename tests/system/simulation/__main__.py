"""`python -m tests.system.simulation`: runs, repeats and shrinks seeds, and hunts planted faults.

Exit codes: 0 all is well; 1 something was found, or a planted fault was not; 2 a run gave no
result; 130 interrupted.
"""

import json
import sys
from argparse import ArgumentParser, ArgumentTypeError, Namespace, RawDescriptionHelpFormatter
from concurrent.futures.process import BrokenProcessPool
from typing import Any

from tests.system.simulation.attempt import attempt
from tests.system.simulation.mutants import FAULTS, RARE
from tests.system.simulation.plan import Plan
from tests.system.simulation.scenes import OLD_COPIES, SCENES, SIGN_UPS, SUCCESSOR
from tests.system.simulation.sweep import command, hunt, shrink, sweep


def main() -> int:
    """Runs the command line."""
    arguments = _parser().parse_args()
    try:
        return int(arguments.work(arguments))
    except BrokenProcessPool as error:
        say(f"no result: {error}")
        return 2
    except KeyboardInterrupt:
        return 130


def say(text: str) -> None:
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def _parser() -> ArgumentParser:
    parser = ArgumentParser(
        prog="python -m tests.system.simulation",
        description=__doc__,
        epilog="planted faults: " + ", ".join(filter(None, FAULTS)),
        formatter_class=RawDescriptionHelpFormatter,
    )
    verbs = parser.add_subparsers(required=True, metavar="VERB")
    run = verbs.add_parser("run", help="run many seeds")
    replay = verbs.add_parser("replay", help="run one seed again")
    smaller = verbs.add_parser("shrink", help="make a failing run smaller")
    mutants = verbs.add_parser("mutants", help="hunt planted faults")
    for verb, work in ((run, _run), (replay, _replay), (smaller, _shrink), (mutants, _mutants)):
        verb.set_defaults(work=work)
    for verb, seeds in ((run, 200), (mutants, 400)):
        verb.add_argument("--seeds", type=int, default=seeds, help="how many (%(default)s)")
        verb.add_argument("--first", type=int, default=1, help="the first of them (1)")
        verb.add_argument("--jobs", type=int, default=2, help="processes (2)")
    for verb in (replay, smaller):
        verb.add_argument("seed", type=int)
    replay.add_argument("--trace", action="store_true", help="print everything that happens")
    for verb in (run, replay, smaller):
        told = "a number of the plan, such as every.kill=0.5"
        verb.add_argument(
            "--set", action="append", default=[], metavar="NAME=VALUE", type=_setting, help=told
        )
        verb.add_argument("--subject", default="", choices=FAULTS, metavar="FAULT", help="planted")
    mutants.add_argument("only", nargs="*", metavar="FAULT", help="all of them, if none is given")
    return parser


def _setting(text: str) -> tuple[str, Any]:
    """Parses `NAME=VALUE`. The value is JSON, or else a plain string."""
    name, _, written = text.partition("=")
    try:
        value = json.loads(written)
    except ValueError:
        value = written
    known = Plan(0).settings()
    if name not in known or (
        name == "scene" and value not in (*SCENES, SIGN_UPS, OLD_COPIES, SUCCESSOR)
    ):
        raise ArgumentTypeError(f"NAMEs are {', '.join(known)}; scenes: {', '.join(SCENES)}")
    return name, value


def _run(arguments: Namespace) -> bool:
    seeds = range(arguments.first, arguments.first + arguments.seeds)
    settings = dict(arguments.set)
    return bool(sweep(seeds, arguments.jobs, arguments.subject, say, settings=settings).found)


def _replay(arguments: Namespace) -> bool:
    plan = Plan.draw(arguments.seed, dict(arguments.set))
    say(str(plan))
    ending = attempt(plan, arguments.subject, say if arguments.trace else None)
    say(f"violation: {ending.told}" if ending.check else f"nothing found: {ending.result}")
    return bool(ending.check)


def _shrink(arguments: Namespace) -> bool:
    plan, subject = Plan.draw(arguments.seed, dict(arguments.set)), arguments.subject
    *_, smallest = shrink(plan, subject, say)
    if not smallest.check:
        say("this run does not fail")
        return False
    say(f"{smallest.told}\n{command('replay', smallest.plan, subject)} --trace")
    return True


def _mutants(arguments: Namespace) -> bool:
    """Runs each seed that finds a mutant again without it, to check that it then finds nothing."""
    alive = 0
    say("| planted fault | found by | seed |\n|---|---|---|")
    for subject in arguments.only or [name for name in FAULTS if name and name not in RARE]:
        ending = hunt(subject, arguments.first, arguments.seeds, arguments.jobs)
        if ending is None:
            found = "**nothing** | "
        elif ending.slipped:
            found = f"**a fault that does not fit: {ending.told}** | "
        elif attempt(ending.plan).check:
            found = f"**something, and without the fault as well** | {ending.plan.seed}"
        else:
            found = f"{ending.check} | {ending.plan.seed}"
        alive += found.startswith("**")
        say(f"| `{subject}`: {' '.join((FAULTS[subject].__doc__ or '').split())} | {found} |")
    say(f"{alive} planted faults were not found within {arguments.seeds} seeds each")
    return alive > 0


if __name__ == "__main__":
    sys.exit(main())
