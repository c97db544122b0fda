"""Commits the proposals of one node in batches: one round trip reads, and one writes.

If another node commits in between, the batch starts again. It also starts again if the outcome of
its commit is unknown: request ids then give the first answers. Every batch replaces the head, so
even a repeated answer waits until the standbys have it.

Two leases only save wasted work; safety does not depend on them. Clients and other nodes send their
writes to the holder of `WRITER`. A node that commits all the same, and keeps losing, takes `TURN`,
and the others wait for its commit.
"""

import random
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import islice

from namestore.errors import InvalidRequest, NoPostgres
from namestore.server.core.commands import names_asked
from namestore.server.core.retention import OUTCOME_RETENTION_MS
from namestore.server.core.state_machine import Applied
from namestore.server.engines.interface import CommandStep, Durations
from namestore.server.engines.postgres.calls import EngineCall, UnansweredCalls
from namestore.server.engines.postgres.connections import (
    CONFLICTS,
    LOCK_ADVICE,
    LOCK_TIMEOUT,
    Failed,
    PostgresConnection,
)
from namestore.server.engines.postgres.state import Overtaken, PostgresState
from namestore.server.engines.postgres.tables import TURN, WRITER, Head, LeaseOffer, SeenCommit

_BATCH_NAMES_MAX = 2000
_LEASE_S, _RENEW_EVERY_S = 3.0, 1.0
_RETRY_S = 0.05

_LOSSES_BEFORE_TURN = 2
# A turn lasts for some attempts. It is all that a node that hangs can cost the others.
_TURN_ATTEMPTS, _TURN_S_MIN, _TURN_S_MAX = 4, 0.05, 2.0
_TURN_POLL_S_MAX = 0.005

# A forwarded proposal can wait in a node that hangs, while its own node commits it. That answer is
# remembered for much longer than this.
_FORWARDED_MS_MAX = OUTCOME_RETENTION_MS // 25

# SQLSTATE classes after which a commit has certainly failed, as after `CONFLICTS`.
# Read-only transaction, missing privilege or table, full disk, exceeded limit:
_REFUSALS = ("25", "42", "53", "54")


class PostgresWriter:
    """The thread that commits. Other threads may read the attributes.

    Args:
        state: The state.
        connection: A connection for this thread alone.
        proposals: The proposals to commit.
        holder: Identifies this process in the leases: the node's id, a slash, and a random part.
        bytes_max: The size of the commands of a batch, unless one proposal is larger.
        offer: Returns what the lease `WRITER` says about this node.

    Attributes:
        problem: Why the last attempt to write failed. Empty: it did not.
        commits: The durations of the commits.
        conflicts: The number of batches that started again because of another node.
    """

    def __init__(
        self,
        state: PostgresState,
        connection: PostgresConnection,
        proposals: UnansweredCalls,
        holder: str,
        bytes_max: int,
        offer: Callable[[], LeaseOffer],
    ) -> None:
        self.problem = ""
        self.commits = Durations()
        self.conflicts = 0
        self._state = state
        self._connection = connection
        self._proposals = proposals
        self._holder = holder
        self._bytes_max = bytes_max
        self._offer = offer
        self._renew_at = 0.0
        self._losses = 0
        self._attempt_s = 0.0

    @property
    def is_stuck(self) -> bool:
        """Whether a statement has been waiting for longer than a lease lasts."""
        return time.monotonic() > self._renew_at + _LEASE_S

    def run(self) -> None:
        """Runs until the proposals are stopped."""
        proposals = self._proposals
        while not proposals.is_stopped:
            proposals.arrived.clear()
            try:
                if time.monotonic() >= self._renew_at:
                    self.renew_lease()
                if proposals.waiting():
                    self._write()
                elif not proposals.is_stopped:
                    proposals.arrived.wait(self._renew_at - time.monotonic())
            except Failed as error:
                self.problem = str(error)
                if error.sqlstate == LOCK_TIMEOUT:
                    self.problem = f"another session holds a lock on its tables; {LOCK_ADVICE}"
                time.sleep(_RETRY_S)
        with suppress(Failed):
            self._lease(WRITER, 0)

    def renew_lease(self) -> None:
        """Makes this node the preferred writer, unless another one is."""
        self._renew_at = time.monotonic() + _RENEW_EVERY_S
        self._connection.open()
        self._state.check_server(self._connection)
        self._state.tables.lease(self._connection, WRITER, self._holder, _LEASE_S, self._offer())
        if not self._proposals.waiting():  # otherwise their commit shows whether it is over
            self.problem = ""

    def _write(self) -> None:
        """Makes one attempt to commit a batch."""
        self._connection.open()
        needs_turn = self._losses >= _LOSSES_BEFORE_TURN
        turn_s = min(_TURN_S_MIN + _TURN_ATTEMPTS * self._attempt_s, _TURN_S_MAX)
        if needs_turn and not self._lease(TURN, turn_s):
            time.sleep(random.uniform(0, _TURN_POLL_S_MAX))
            return
        began = time.monotonic()
        has_lost = not self._commit(self._batch())
        self._attempt_s = time.monotonic() - began
        self._losses = self._losses + 1 if has_lost else 0
        self.conflicts += has_lost
        if needs_turn and not has_lost:
            self._lease(TURN, 0)
        elif has_lost and not needs_turn:
            time.sleep(random.uniform(0, min(self._attempt_s, _RETRY_S)))

    def _batch(self) -> list[EngineCall]:
        batch: list[EngineCall] = []
        names = size = 0
        for call in self._proposals.waiting():
            names += sum(map(names_asked, call.commands))
            size += sum(map(len, call.commands))
            if batch and (names > _BATCH_NAMES_MAX or size > self._bytes_max):
                break
            batch.append(call)
        return batch

    def _commit(self, batch: Sequence[EngineCall]) -> bool:
        """Returns False if another node was in the way. Unanswered calls join the next batch."""
        commands = [command for call in batch for command in call.commands]
        try:
            head, applied = self._state.decide(self._connection, commands)
        except Overtaken:
            return False
        except InvalidRequest as error:  # only the call that causes it may fail
            if half := len(batch) // 2:
                return self._commit(batch[:half]) and self._commit(batch[half:])
            for call in batch:
                self._proposals.answer(call, error)
            return True
        return head.turn in (None, self._holder) and self._store(batch, head, applied)

    def _store(self, batch: Sequence[EngineCall], head: Head, applied: Applied) -> bool:
        """Commits a decided batch, and answers its calls. Returns as `_commit` does."""
        proposals = self._proposals
        term = head.meta.applied_term
        for call in batch:
            if call.terms and call.terms[0] != term:
                # The registry was closed since. Its refusal would hide an earlier success.
                proposals.answer(call, NoPostgres.now())
            elif call.seen is not None and not _is_current(call.seen, head.seen):
                proposals.answer(call, NoPostgres.now())
        if not batch or not proposals.begin_commit(batch, term):
            return True
        began = time.monotonic()
        try:
            is_done = self._state.commit(self._connection, head, applied)
        except Failed as error:
            if error.sqlstate.startswith(CONFLICTS + _REFUSALS):
                proposals.undo_commit(batch)
            if error.sqlstate.startswith(_REFUSALS):  # the batch must not block later ones
                for call in batch:
                    proposals.answer(call, NoPostgres.now())
            raise
        if not is_done:
            proposals.undo_commit(batch)
            return False
        step = CommandStep("commit", self._holder.partition("/")[0], began, time.monotonic())
        self.commits.add(step.ended - began)
        self.problem = ""
        decisions = iter(applied.decisions)
        for call in batch:
            if call.steps is not None:
                call.steps.append(step)
            proposals.answer(call, list(islice(decisions, len(call.commands))))
        return True

    def _lease(self, name: str, duration_s: float) -> bool:
        return self._state.tables.lease(self._connection, name, self._holder, duration_s)


def _is_current(theirs: SeenCommit, ours: SeenCommit) -> bool:
    """Whether a forwarded proposal is for this server and this term, and is recent."""
    is_recent = abs(ours.time_ms - theirs.time_ms) <= _FORWARDED_MS_MAX
    return is_recent and (theirs.place, theirs.term) == (ours.place, ours.term)
