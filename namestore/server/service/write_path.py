"""The write path: admits commands, checks them, proposes them and returns the answers.

If no namespace has a policy, a command is proposed at once and its decision is the answer.
Otherwise the node first checks it against its own state. A command that fails the check, or that
was checked under an outdated policy, enters another round, which begins with a read barrier. So an
outdated policy never refuses a name, and a repeated request that was decided before the policy
existed gets that decision.

Invariants: each command has one answer. An error answers only the names that are undecided in its
round; earlier decisions stand. A command is proposed again only after the registry reported that it
did nothing, and with the same request_id. An admitted command keeps its place until nothing is in
progress for it, even if its caller has left. Otherwise callers that give up would let in more than
the replica can hold.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import islice, repeat
from typing import Protocol, TypeVar

from namestore import tracing
from namestore.core.commands import (
    Command,
    Register,
    encode_command,
    names_count,
    register,
    rows,
)
from namestore.core.queries import decided_before
from namestore.core.values import Decision, Outcome, Verdict, encode
from namestore.engine import Engine, Step
from namestore.errors import (
    NamestoreError,
    OutcomeUnknown,
    Overloaded,
)
from namestore.logs import get_logger
from namestore.rpc.responses import Answer, Result
from namestore.server.service import policy_check
from namestore.server.service.admission import Admission, Ticket
from namestore.server.service.callbacks import CallbackQueue, Pending, set_result
from namestore.server.service.read_path import NAMES_ON_LOOP_MAX
from namestore.storage.interfaces import StateView

T = TypeVar("T")

_log = get_logger(__name__)

# Operators change policies by hand. If more rounds are needed, the node is not learning of a
# change.
_ROUNDS_MAX = 8
# Maximum size of a proposal. Some policies make names much longer.
_PROPOSAL_BYTES_MAX = 2 * 1024 * 1024

# The replica gets a little less time than the call. Its answer says whether the command was
# applied, and must arrive before the call ends with an unknown outcome. The Raft thread checks
# deadlines when it wakes, at least every 50 ms; the margin covers that.
_REPLICA_SHARE, _REPLICA_MARGIN_S = 0.9, 0.1

# Single writes whose timeouts differ by less than this share a proposal, up to a maximum. The
# maximum is small enough that a proposal is refused as a whole only if the node has almost no room.
_TIMEOUT_STEP_S = 0.1
_SINGLES_MAX = 250


class Reads(Protocol):
    """The methods of the read path that the write path uses."""

    async def catch_up(self, timeout: float) -> None:
        """Waits until the node's state reflects every write answered before this call."""
        ...

    async def look(self, read: Callable[[StateView], T], deadline: float, *, names: int) -> T:
        """Runs `read` on the node's state, once the policies that it needs are compiled."""
        ...


class WritePath:
    """Proposes commands to a replica and returns their decisions. Belongs to one event loop.

    Args:
        replica: Decides the commands.
        admission: Limits the writes in progress.
        checks: Limits the checks against policies that wait for a thread.
        reads: Reads the state against which names are checked.
        callbacks: The callback queue of the event loop.
        clock: Returns monotonic seconds.
    """

    def __init__(
        self,
        replica: Engine,
        admission: Admission,
        checks: Admission,
        reads: Reads,
        callbacks: CallbackQueue,
        clock: Callable[[], float],
    ) -> None:
        self._replica = replica
        self._admission = admission
        self._checks = checks
        self._reads = reads
        self._callbacks = callbacks
        self._clock = clock
        self._tasks: set[asyncio.Task[None]] = set()
        self._singles: dict[int, _Singles] = {}

    @property
    def waiting(self) -> int:
        """The number of names whose changes are not decided yet."""
        return self._admission.waiting[0]

    async def write(self, commands: Sequence[Command], timeout: float) -> Sequence[Answer]:
        """Checks and proposes commands. Returns an answer for each, in order.

        Args:
            commands: 1 to 1000 commands. Their names are in NFC, and not checked against policies.
            timeout: Seconds.

        Raises:
            NamestoreError: No command was decided.
        """
        if self._replica.meta.namespace_count:
            return await self._decide_checked(_Undecided(commands), timeout, newest=False)
        deadline = self._clock() + timeout
        encoded = [encode_command(command) for command in commands]
        decisions = await self.decide(encoded, sum(map(names_count, commands)), timeout)
        if any(map(_is_unchecked, decisions)):
            undecided = _Undecided(commands)
            undecided.take_decisions(decisions)
            return await self._decide_checked(undecided, deadline - self._clock(), newest=True)
        return list(map(Answer, commands, decisions))

    async def write_one(self, command: Command, timeout: float) -> Answer:
        """Like `write`, for one command. Commands of one turn of the event loop share a proposal.

        Traced commands do not share one, because each has its own span.

        Raises:
            NamestoreError: The command was not decided.
        """
        if tracing.is_sampled():
            (alone,) = await self.write([command], timeout)
            return alone
        step = int(timeout / _TIMEOUT_STEP_S)
        singles = self._singles.get(step)
        if singles is None:
            singles = self._singles[step] = _Singles(timeout)
            task = self._callbacks.loop.create_task(self._write_singles(step, singles))
            self._tasks.add(task)  # the event loop only keeps weak references
            task.add_done_callback(self._tasks.discard)
        answer: asyncio.Future[Answer] = self._callbacks.loop.create_future()
        singles.timeout = min(singles.timeout, timeout)
        singles.commands.append(command)
        singles.answers.append(answer)
        if len(singles.commands) == _SINGLES_MAX:
            del self._singles[step]
        return await answer

    async def _write_singles(self, step: int, singles: _Singles) -> None:
        """Gives each caller its answer, or all callers the same error."""
        if self._singles.get(step) is singles:
            del self._singles[step]
        answers: Iterable[Answer | NamestoreError]
        try:
            answers = await self.write(singles.commands, singles.timeout)
        except NamestoreError as error:
            answers = repeat(error)
        except Exception:  # noqa: BLE001  # every caller gets an answer
            _log.exception("write.failed")
            answers = repeat(OutcomeUnknown("internal error; see the log of the node"))
        for future, answer in zip(singles.answers, answers, strict=False):
            set_result(future, answer)

    def check_room(self, names: int) -> None:
        """Raises `Overloaded` if this many names would not be admitted now."""
        self._admission.check(names)

    # -- proposals -------------------------------------------------------------------------------

    async def decide(
        self, encoded: Sequence[bytes], names: int, timeout: float
    ) -> Sequence[Decision]:
        """Proposes commands that need no check: the node's own, and those that passed it.

        Args:
            encoded: 1 to 1000 commands.
            names: The number of names in them.
            timeout: Seconds.

        Raises:
            Overloaded: Nothing was proposed.
            NamestoreError: The replica refused the commands, or did not answer in time.
        """
        if timeout <= 0:
            raise Overloaded("the deadline passed before the request was proposed")
        ticket = self._admission.admit(names, sum(map(len, encoded)))
        decided: asyncio.Future[Sequence[Decision]] = self._callbacks.loop.create_future()
        replied = partial(self._replied, ticket, decided)
        pending = Pending(self._callbacks, timeout, no_reply, replied)
        steps: list[Step] | None = [] if tracing.is_sampled() else None
        try:
            self._replica.propose(encoded, replica_timeout(timeout), pending.post, steps)
        except BaseException:
            pending.forget()
            self._admission.release(ticket)
            raise
        try:
            return await decided
        finally:
            if steps:
                tracing.add_steps(steps, self._clock())

    def _replied(
        self,
        ticket: Ticket,
        decided: asyncio.Future[Sequence[Decision]],
        answer: Sequence[Decision] | NamestoreError,
    ) -> None:
        self._admission.release(ticket)
        set_result(decided, answer)

    # -- rounds ----------------------------------------------------------------------------------

    async def _decide_checked(
        self, undecided: _Undecided, timeout: float, *, newest: bool
    ) -> Sequence[Answer]:
        """Checks and proposes commands until all are answered.

        Args:
            undecided: The commands.
            timeout: Seconds.
            newest: Begin with a read barrier. The commands were proposed before, and a policy
                changed in the meantime.
        """
        deadline = self._clock() + timeout
        try:
            for _ in range(_ROUNDS_MAX):
                if newest:
                    await self._reads.catch_up(max(0.0, deadline - self._clock()))
                await self._round(undecided, deadline, newest=newest)
                if not undecided.places:
                    return undecided.answers()
                newest = True
            raise Overloaded("the namespace's policy keeps changing; retry")
        except NamestoreError as error:
            if not undecided.results:
                raise
            undecided.give_up(error)
            return undecided.answers()

    async def _round(self, undecided: _Undecided, deadline: float, *, newest: bool) -> None:
        """Checks the remaining commands against the node's state, and proposes those that pass.

        Args:
            undecided: The remaining commands.
            deadline: When to give up, by `clock`.
            newest: The state is linearizable, so commands that fail the check are answered.
        """
        check = partial(undecided.check, newest=newest)
        with self._checking(undecided.names):
            checked = await self._reads.look(check, deadline, names=undecided.names)
        undecided.take(checked.results)
        for places in _proposals(checked.passed):
            commands = [checked.passed[place] for place in places]
            encoded = [encode_command(command) for command in commands]
            names = sum(map(names_count, commands))
            decisions = await self.decide(encoded, names, deadline - self._clock())
            undecided.take(dict(zip(places, decisions, strict=True)))

    @contextmanager
    def _checking(self, names: int) -> Iterator[None]:
        """Counts a check that waits for a thread. Those of a few names run at once."""
        if names <= NAMES_ON_LOOP_MAX:
            yield
            return
        ticket = self._checks.admit(names, 0)
        try:
            yield
        finally:
            self._checks.release(ticket)


@dataclass(slots=True)
class _Singles:
    """Commands of several callers that share a proposal, and the futures for their answers."""

    timeout: float
    commands: list[Command] = field(default_factory=list)
    answers: list[asyncio.Future[Answer]] = field(default_factory=list)


@dataclass(slots=True)
class _Checked:
    """The results of checking commands, by their places.

    Attributes:
        passed: The commands to propose, in their checked form.
        results: The results for the names of commands that are answered without a proposal.
    """

    passed: dict[int, Command] = field(default_factory=dict)
    results: dict[int, Sequence[Result]] = field(default_factory=dict)


class _Undecided:
    """Commands on their way through the rounds, split into parts that are decided independently.

    A part is one name of an independent register, or a whole command of another kind.

    Attributes:
        results: The results for the names of each part, by its place.
        places: The places of the parts without results.
    """

    def __init__(self, commands: Sequence[Command]) -> None:
        self._commands = commands
        self._parts = [part for command in commands for part in _parts(command)]
        self.results: dict[int, Sequence[Result]] = {}
        self.places: Sequence[int] = range(len(self._parts))

    @property
    def names(self) -> int:
        """The number of names in the remaining parts."""
        return sum(names_count(self._parts[place]) for place in self.places)

    def answers(self) -> list[Answer]:
        """Returns the answers. All names must have results."""
        results = iter(
            [result for place in range(len(self._parts)) for result in self.results[place]]
        )
        return [
            Answer(command, list(islice(results, names_count(command))))
            for command in self._commands
        ]

    def check(self, view: StateView, *, newest: bool) -> _Checked:
        """Checks the remaining parts.

        Changes nothing, so it can run in a thread and be repeated.
        """
        left = [self._parts[place] for place in self.places]
        book = policy_check.rulebook(view, policy_check.names_in(left))
        found = _Checked()
        for place, part in zip(self.places, left, strict=True):
            checked = policy_check.check(book, part, view.meta.revision)
            if isinstance(checked, Command):
                found.passed[place] = checked
            elif newest:
                # The same request may have been decided before the policy existed.
                found.results[place] = _decided_before(view, book, part) or checked
        return found

    def take(self, results: Mapping[int, Sequence[Result]]) -> None:
        """Records results by place. Parts that the registry returned unchecked remain."""
        self.results.update(
            {place: result for place, result in results.items() if not _is_unchecked(result)}
        )
        self.places = [place for place in self.places if place not in self.results]

    def take_decisions(self, decisions: Sequence[Decision]) -> None:
        """Records one decision for each command, not for each part."""
        found: list[Sequence[Result]] = []
        for command, decision in zip(self._commands, decisions, strict=True):
            results = Answer(command, decision).each()
            found += [results] if len(_parts(command)) == 1 else [(result,) for result in results]
        self.take(dict(enumerate(found)))

    def give_up(self, error: NamestoreError) -> None:
        """Answers the remaining names with the error that prevented their decision."""
        for place in self.places:
            self.results[place] = [error] * names_count(self._parts[place])
        self.places = ()


def replica_timeout(timeout: float) -> float:
    """Returns the replica's share of a call's timeout, in seconds."""
    return max(0.0, min(timeout * _REPLICA_SHARE, timeout - _REPLICA_MARGIN_S))


def no_reply() -> OutcomeUnknown:
    """Returns the error for a proposal that the replica did not answer in time."""
    return OutcomeUnknown(
        "the request was proposed, but there was no result in time; retry with the same request_id"
    )


def _is_unchecked(results: Sequence[Result]) -> bool:
    """Returns True if a name was not decided because its check used an outdated policy."""
    return any(
        isinstance(result, Outcome) and result.verdict is Verdict.POLICY_CHANGED
        for result in results
    )


def _parts(command: Command) -> Sequence[Command]:
    if isinstance(command, Register) and not command.all_or_nothing and len(command.names) > 1:
        return [register([wanted]) for wanted in rows(command)]
    return (command,)


def _proposals(passed: Mapping[int, Command]) -> Iterator[list[int]]:
    """Groups commands into proposals of a bounded size. Yields the places of each group."""
    places: list[int] = []
    size = 0
    for place, command in passed.items():
        added = len(encode(command))
        if places and size + added > _PROPOSAL_BYTES_MAX:
            yield places
            places, size = [], 0
        places.append(place)
        size += added
    if places:
        yield places


def _decided_before(
    view: StateView, book: policy_check.Rulebook, part: Command
) -> Sequence[Outcome] | None:
    """Returns the results of the same request if it was decided before."""
    known = decided_before(view, policy_check.spelled(book, part))
    if not any(known):
        return None
    not_tried = Outcome(Verdict.NOT_TRIED, view.meta.revision)
    return [outcome or not_tried for outcome in known]
