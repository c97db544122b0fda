"""Runs a plan and reports the result, with or without a planted fault.

Prepares the process for the run: it lowers some limits, derives request ids from the seed, defers
garbage collection, and treats an error in namestore's log as a failure.
"""

import gc
import logging
import sys
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass

from namestore.errors import InvalidRequest
from namestore.server.core.errors import DiskDamaged, DiskFailed
from tests.system.simulation.mutants import FAULTS, planted
from tests.system.simulation.old_copies import OldCopies
from tests.system.simulation.plan import Plan
from tests.system.simulation.run import Result, Run
from tests.system.simulation.scenes import OLD_COPIES, SUCCESSOR
from tests.system.simulation.successor import Succession
from tests.system.simulation.watch import Violation

_RUNS = {OLD_COPIES: OldCopies, SUCCESSOR: Succession}
_CRASH = "crash: "
_SLIPS = ("TypeError", "AttributeError", "NameError")


@dataclass
class Ending:
    """The result of a run.

    Attributes:
        result: Statistics, if no check failed.
        check: Name of the check that failed. Empty: none.
        told: Its message.
    """

    plan: Plan
    result: Result | None = None
    check: str = ""
    told: str = ""

    @property
    def slipped(self) -> bool:
        """Whether the run crashed, so that no check has judged it.

        A planted fault ends like this if it no longer fits the code, for example because a function
        that it calls was renamed.
        """
        crashed = self.check.startswith(_CRASH)
        return crashed or any(slip in f"{self.check} {self.told}" for slip in _SLIPS)


def attempt(plan: Plan, subject: str = "", trace: Callable[[str], None] | None = None) -> Ending:
    """Runs a plan.

    Args:
        subject: Name of a planted fault. Empty: run namestore without changes.
        trace: Receives the lines of the trace.
    """
    with alarmed() as errors, _garbage_kept():
        try:
            with planted(FAULTS[subject]) if subject else nullcontext():
                result = _RUNS.get(plan.scene, Run)(plan, trace=trace).go()
            if errors:
                raise Violation("no error is logged", errors[0])
            return Ending(plan, result)
        except Violation as violation:
            return Ending(plan, None, violation.check, str(violation))
        except InvalidRequest as refusal:  # a caller got it, and did not expect it
            return Ending(plan, None, "valid requests are accepted", str(refusal))
        except KeyboardInterrupt:
            raise
        except BaseException as crash:  # noqa: BLE001  # replay the seed to see it
            return Ending(plan, None, f"{_CRASH}{type(crash).__name__}", str(crash))


@contextmanager
def _garbage_kept() -> Iterator[None]:
    # Collect garbage only after the run, and skip older objects. This halves the time and makes
    # runs deterministic.
    gc.disable()
    gc.freeze()
    hooks = sys.get_asyncgen_hooks()
    # Do not finalize the async generators of killed processes: nothing in these runs any more.
    sys.set_asyncgen_hooks(finalizer=lambda unfinished: None)
    try:
        yield
    finally:
        with warnings.catch_warnings():
            # An interrupt may arrive between the creation of a coroutine and its first step.
            warnings.filterwarnings("ignore", "coroutine .* was never awaited", RuntimeWarning)
            # Coroutines of killed processes raise errors when they are freed, because their loop is
            # closed.
            unraisable, sys.unraisablehook = sys.unraisablehook, lambda _: None
            try:
                gc.collect()
            finally:
                sys.unraisablehook = unraisable
        sys.set_asyncgen_hooks(*hooks)
        gc.unfreeze()
        gc.enable()


# -- logs -------------------------------------------------------------------------------------

# An error in namestore's log is unexpected, so it fails the run.
#
# The engine catches exceptions of its callers and only logs them. The callers then get "outcome
# unknown", which every checker accepts. All other log records are discarded, which halves the time.

_QUIET = ("asyncio",)  # complains about tasks of killed processes


class _Alarm(logging.Handler):
    """Collects errors from the log."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.heard: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        raised = record.exc_info[1] if record.exc_info else None
        if isinstance(record.msg, dict) and isinstance(
            told := record.msg.get("exc_info"), Exception
        ):
            raised = told
        if _of_the_dead(raised) or isinstance(raised, DiskDamaged | DiskFailed):
            return  # the simulation damages and fills disks on purpose; other checks cover this
        self.heard.append(f"{record.getMessage()}" + (f": {raised!r}" if raised else ""))


def _of_the_dead(raised: BaseException | None) -> bool:
    """Whether the error comes from closing the unfinished coroutines of a killed process."""
    while raised is not None:
        if isinstance(raised, GeneratorExit) or "GeneratorExit" in str(raised):
            return True
        raised = raised.__context__
    return False


@contextmanager
def alarmed() -> Iterator[list[str]]:
    """Yields a list that collects the errors from namestore's log, oldest first."""
    alarm, own, root = _Alarm(), logging.getLogger("namestore"), logging.getLogger()
    nowhere = logging.NullHandler()
    before = own.propagate, [logging.getLogger(name).disabled for name in _QUIET]
    logging.disable(logging.WARNING)
    own.addHandler(alarm)
    own.propagate = False
    root.addHandler(nowhere)
    for name in _QUIET:
        logging.getLogger(name).disabled = True
    try:
        yield alarm.heard
    finally:
        own.removeHandler(alarm)
        root.removeHandler(nowhere)
        own.propagate = before[0]
        for name, disabled in zip(_QUIET, before[1], strict=True):
            logging.getLogger(name).disabled = disabled
        logging.disable(logging.NOTSET)
