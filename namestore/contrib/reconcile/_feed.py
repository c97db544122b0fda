"""Reads one namespace's feed of changes up to the present, and then stops.

A feed itself never ends: it waits for the next change.
"""

import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor, wait

from namestore.client.sync_client import NameStore
from namestore.client.values.names import NameEvent
from namestore.errors import RevisionCompacted, Unavailable

_POLL_SECONDS = 0.005
# A feed waits forever for a node, so it is given up after this time without progress.
_STALL_SECONDS = 60.0


class FeedReader:
    """Passes the events of one namespace to `note`, in their order, from another thread.

    Attributes:
        oldest_revision: The feed had dropped earlier changes before they could be read. 0: none.
    """

    def __init__(self, names: NameStore, note: Callable[[NameEvent], None]) -> None:
        self._names, self._note = names, note
        self._read_through = 0  # a revision
        self.oldest_revision = 0

    def catch_up(self, name: str, *, after_revision: int) -> None:
        """Reads the feed up to the present. A later call continues there.

        Args:
            name: Any name in the namespace that the caller may read.
            after_revision: The events up to this revision are not needed.

        Raises:
            PermissionDenied: The caller lacks the right `read` or `watch`.
            Unavailable: The feed has stalled.
        """
        last = self._names.history(name).revision
        first, lead = max(self._read_through, after_revision) + 1, 0
        while first <= last:
            try:
                self._read(f"{name.partition(':')[0]}:", first, last)
                return
            except RevisionCompacted as error:
                # In a full feed, each write drops a change. So in a rush, an attempt that begins
                # at the reported revision is too late again, and each one begins further ahead.
                first = max(first + 1, int(error.metadata["oldest_revision"]) + lead)
                self.oldest_revision, lead = first, 2 * lead + 1

    def _read(self, prefix: str, first: int, last: int) -> None:
        """Reads the events from revision `first` to `last`."""
        # If the last events belong to other namespaces, the iterator blocks, and only the feed's
        # position shows that it is done. So a thread iterates, and this one closes the feed.
        with ThreadPoolExecutor(1) as thread:
            with self._names.watch(prefix, from_revision=first) as feed:
                reading = thread.submit(self._note_through, feed, last)
                position, moved_at = feed.revision, time.monotonic()
                while position < last and time.monotonic() - moved_at < _STALL_SECONDS:
                    if wait([reading], _POLL_SECONDS).done:
                        break
                    if feed.revision > position:
                        position, moved_at = feed.revision, time.monotonic()
            reading.result()
        if feed.revision < last:
            raise Unavailable("nothing was changed, because the feed has stalled; try again")
        self._read_through = feed.revision

    def _note_through(self, events: Iterable[NameEvent], last: int) -> None:
        for event in events:
            self._note(event)
            if event.revision >= last:
                return
