"""Removes the data of erased owners from a node's files.

An erasure changes only the current state. The log keeps the owner's requests, and the state store
its old values, until later writes push them out. After an erasure, each node therefore drops its
log up to that entry, and then rewrites the files of its state. This is expensive, so a purge waits
for `Timing.purge` after the last one, unless the erasure asks for it.

Invariant: `StateStore.purged_index` is raised last. A purge that is interrupted begins again.
"""

import math
from collections.abc import Callable
from functools import partial

from namestore.server.engines.raft.settings import RaftSettings
from namestore.server.logs import get_logger

# Pauses while readers keep old files, and after an error.
_WAIT_S, _AFTER_FAILURE_S = 0.5, 60.0

_log = get_logger(__name__)


class Purger:
    """Schedules the purges of one node. Only the Raft thread uses it.

    Args:
        settings: The settings of this node.
        droppable_through: Returns the last entry that the log may drop.
    """

    def __init__(self, settings: RaftSettings, droppable_through: Callable[[], int]) -> None:
        self._seams, self._timing = settings.seams, settings.timing
        self._droppable_through = droppable_through
        # The entry up to which the purge under way reaches.
        self._index = 0
        self._next_step: Callable[[], None] = self._begin
        self._step_at = -math.inf
        self._paused_until = -math.inf

    def advance(self, now: float) -> None:
        """Begins or continues a purge that is due."""
        if now >= self._step_at:
            self._next_step()

    def _begin(self) -> None:
        state, is_paused = self._seams.state, self._seams.clock() < self._paused_until
        if (state.meta.purge_index if is_paused else state.meta.erased_index) > state.purged_index:
            self._index = state.meta.erased_index
            self._later(self._flush, self._timing.before_purge)

    def _flush(self) -> None:
        self._step_at = math.inf
        self._seams.background(self._seams.state.flush, self._purge_log)

    def _purge_log(self, flush_error: Exception | None) -> None:
        """Removes the entries up to `_index` from the log's files, or flushes and tries again.

        The Raft thread waits for this, so it copies as little as it can. An older file is removed
        whole, and `_index` first grows to its last entry. Only the newest file is rewritten.
        """
        if isinstance(flush_error, Exception):
            raise flush_error
        log = self._seams.log
        # The last entry of the file that has `_index`. None: that file is the newest one.
        file_end = log.file_end(self._index)
        if (file_end or 0) > self._index or self._index > self._droppable_through():
            # There are two reasons to wait, and both pass:
            # - An older file has entries after `_index`. Followers and the continuous backup get
            #   time to read them, too. `_index` grows as far as the state is flushed, and stops at
            #   `file_end`, which new writes do not move. In the newest file, `_index` stays.
            # - A follower fetches a snapshot from before `_index`, and needs the entries after
            #   it. The leader withdraws that snapshot when it has been unused for a while.
            self._index = min(
                file_end or self._index, max(self._index, self._seams.state.durable_index)
            )
            self._later(self._flush, self._timing.before_purge)
            return
        log.drop_through(self._index)
        if file_end is None:  # the newest file cannot be removed, so copy the entries that remain
            log.rewrite()
        log.sync()
        self._purge_state()

    def _purge_state(self) -> None:
        """Works in parts, so that other background jobs get their turns."""
        self._step_at = math.inf
        self._seams.background(partial(self._seams.state.purge, self._index), self._purged)

    def _purged(self, went_on: bool | Exception) -> None:
        if isinstance(went_on, Exception):  # such as a full disk, which need not stop the node
            _log.warning("files.not_purged", reason=str(went_on))
            self._later(self._purge_state, _AFTER_FAILURE_S)
        elif self._seams.state.purged_index < self._index:
            self._later(self._purge_state, 0.0 if went_on else _WAIT_S)
        else:
            _log.info("files.purged", index=self._index)
            self._paused_until = self._seams.clock() + self._timing.purge
            self._later(self._begin, 0.0)

    def _later(self, step: Callable[[], None], seconds: float) -> None:
        self._next_step, self._step_at = step, self._seams.clock() + seconds
