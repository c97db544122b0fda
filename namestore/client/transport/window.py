"""Decides how many names a client may have in progress at a node: its *window*.

At a launch, callers want more than the cluster can answer. If the client sent every call, all would
wait at the node until their deadlines, and their outcomes would be unknown. So the client sends
only what the node answers within about half a second. The excess waits in the client, where it
costs the node nothing, and where giving up certainly means "not applied".

Slow answers alone do not shrink the window, because sending less would not shorten a slow link. The
node must also say that it is *busy*: see `server/service/load.py`.

This module has no I/O and no clock. Invariant: the window is never empty.
"""

from math import inf

# A new client knows nothing about the load, and many can start at the same moment.
_NAMES_AT_FIRST = 128
_NAMES_AT_FIRST_IN_RUSH = 16
# An answer raises the window to at most this multiple of the names that were in progress. A client
# that has only made single calls has not shown that the node can take thousands.
_GROWTH_MAX = 4
# Each client may exceed its share by this much. Small windows so gain on large ones, until all
# clients have about the same share (Chiu and Jain, 1989).
_NAMES_ADDED = 2
# How long calls may queue at a busy node. It is enough for full log entries, and leaves a margin
# to the second of silence after which a client tries another node.
_QUEUING_SECONDS = 0.5
# The quickest round trip is measured anew after this time, since the link may have changed.
_QUICKEST_SECONDS = 10.0
# A round trip above this is long enough for several batches to be on their way.
_LONG_SECONDS = 0.04


class Window:
    """The limit for one kind of calls at one node.

    Attributes:
        names: No further call is sent while this many names are in progress.
    """

    def __init__(self) -> None:
        self.names = _NAMES_AT_FIRST
        # The seconds that the last batch took.
        self._took = 0.0
        # The seconds that a batch takes without queuing, and when that was measured. A client that
        # arrives in a rush cannot measure it, and takes the whole delay for queuing.
        self._quickest, self._quickest_at = 0.0, -inf

    def start_small(self) -> None:
        """Prepares for a rush that may move here: if a busy leader fails, all its clients come."""
        self.names = min(self.names, _NAMES_AT_FIRST_IN_RUSH)

    def note_batch(self, now: float, took: float, in_progress: int, *, is_busy: bool) -> None:
        """Adapts the window to a batch that has ended.

        Args:
            now: The time in seconds.
            took: The seconds since the batch was sent.
            in_progress: The names in progress at that time, including those of the batch.
            is_busy: Whether the node says that it is busy.
        """
        self._took = took
        # The round trips to a busy node include its queue. If they counted as distance, the queue
        # would grow every ten seconds of a long rush.
        is_outdated = not is_busy and now - self._quickest_at > _QUICKEST_SECONDS
        if took <= self._quickest or is_outdated:
            self._quickest, self._quickest_at = took, now

        wanted = self._quickest + _QUEUING_SECONDS
        factor: float = _GROWTH_MAX
        if is_busy and took * _GROWTH_MAX > wanted:
            factor = wanted / took
        fitting = int(in_progress * factor) + _NAMES_ADDED
        # A quick batch may have been small for lack of calls, which is no reason to shrink.
        self.names = fitting if factor < 1 else max(self.names, fitting)

    @property
    def is_far(self) -> bool:
        """True if batches take long because of the distance, and not because they queue."""
        return _LONG_SECONDS < self._took < 1.5 * self._quickest + _LONG_SECONDS
