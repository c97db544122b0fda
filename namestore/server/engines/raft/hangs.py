"""Tells a Raft thread that hangs on its disk from a thread that is only busy.

A long turn alone proves nothing: under overload, the thread shares the interpreter and the
processor with others. But a busy thread keeps using processor time, while a thread that waits for
the disk uses none. This covers every use of the disk, not only the syncs of the log.
"""

import time
from contextlib import suppress
from threading import get_ident

HANGS_AFTER_S = 3.0


class HangDetector:
    """Watches one thread, which calls `note_turn`. Any thread may call `hangs`."""

    def __init__(self) -> None:
        self._turns = 0
        self._processor_clock: int | None = None
        # The thread's latest progress, and when `hangs` first saw it.
        self._seen: tuple[tuple[int, int] | None, float] = None, 0.0

    def note_turn(self) -> None:
        """Records that the watched thread begins a turn."""
        # macOS lacks this clock, so only the turns count there.
        if not self._turns and hasattr(time, "pthread_getcpuclockid"):
            self._processor_clock = time.pthread_getcpuclockid(get_ident())
        self._turns += 1

    def hangs(self, now: float) -> bool:
        """Returns whether the thread has not run for `HANGS_AFTER_S`.

        It compares with its earlier calls, so call it several times a second.
        """
        seen, since = self._seen
        progress = self._turns, self._processor_time_ns()
        if progress != seen:
            self._seen = progress, now
            return False
        return now - since >= HANGS_AFTER_S

    def _processor_time_ns(self) -> int:
        if self._processor_clock is not None:
            with suppress(OSError):  # the thread has ended
                return time.clock_gettime_ns(self._processor_clock)
        return 0
