"""The proposals or barriers that wait for the database.

Invariants: each call is answered exactly once. A proposal that was answered with "not applied" is
never sent afterwards.
"""

import threading
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any

from namestore.errors import NamestoreError, OutcomeUnknown, ShuttingDown
from namestore.server.engines.interface import CommandStep
from namestore.server.engines.postgres.tables import SeenCommit


@dataclass(slots=True, eq=False)
class EngineCall:
    """A proposal, or a barrier, which has no commands.

    Attributes:
        deadline: In monotonic seconds.
        done: Receives the answer.
        commands: See `Engine.propose`, also for `steps`.
        terms: The term of each commit with these commands that has succeeded, or may have.
        seen: What the node that has forwarded it knew. None: it is this node's own.
    """

    deadline: float
    done: Callable[[Any], None]
    commands: Sequence[bytes] = ()
    steps: list[CommandStep] | None = None
    terms: tuple[int, ...] = ()
    seen: SeenCommit | None = None


class UnansweredCalls:
    """Unanswered calls, the oldest first. Thread-safe.

    Attributes:
        arrived: Set when a call was added, or when the node stops.
        is_stopped: Whether the node stops.
    """

    def __init__(self) -> None:
        self.arrived = threading.Event()
        self.is_stopped = False
        self._lock = threading.Lock()
        self._calls: dict[EngineCall, None] = {}

    def add(self, call: EngineCall) -> None:
        """Adds a call."""
        with self._lock:
            self._calls[call] = None
        if self.is_stopped:
            self.stop()
        self.arrived.set()

    def remove(self, call: EngineCall) -> bool:
        """Removes a call without an answer. Returns False if it was answered before."""
        with self._lock:
            is_waiting = call in self._calls
            self._calls.pop(call, None)
        return is_waiting

    def waiting(self, now: float = inf) -> list[EngineCall]:
        """Returns the calls; with `now`, only those that are overdue then."""
        with self._lock:
            return [call for call in self._calls if call.deadline <= now]

    def begin_commit(self, calls: Sequence[EngineCall], term: int) -> bool:
        """Notes that a commit is sent. Returns False, and forbids it, if a call was answered."""
        with self._lock:
            if not all(call in self._calls for call in calls):
                return False
            for call in calls:
                call.terms += (term,)
        return True

    def undo_commit(self, calls: Iterable[EngineCall]) -> None:
        """Notes that the last commit has certainly failed."""
        with self._lock:
            for call in calls:
                call.terms = call.terms[:-1]

    def answer(self, call: EngineCall, result: object) -> None:
        """Answers a call, unless it was answered before.

        An error must mean "not applied". If that is not certain, it becomes `OutcomeUnknown`.
        """
        with self._lock:
            if call not in self._calls:
                return
            del self._calls[call]
            if call.terms and isinstance(result, NamestoreError):
                result = OutcomeUnknown(
                    "the database did not confirm the change; retry with the same request_id"
                )
        call.done(result)

    def stop(self) -> None:
        """Answers all calls, and all later ones."""
        self.is_stopped = True
        self.arrived.set()
        for call in self.waiting():
            self.answer(call, ShuttingDown("the node is stopping; retry at another one"))
