"""Says how far a long step has come."""

from collections.abc import Callable
from time import monotonic

from namestore.api.names import counted

Say = Callable[[str], None]

_EVERY_SECONDS = 5.0


class StepProgress:
    """Counts the work of one step. With a total, it estimates the remaining time."""

    def __init__(self, say: Say, title: str, total: int = 0) -> None:
        self._say, self._title, self._total = say, title, total
        self._start = self._said_at = monotonic()
        self._done = 0

    def advance(self, count: int) -> None:
        """Adds finished work, and reports it every few seconds."""
        self._done += count
        if not self._done:
            return
        now = monotonic()
        if now < self._said_at + _EVERY_SECONDS:
            return
        self._said_at = now
        text = f"{self._title}: {self._done:,}"
        if self._total >= self._done:  # an unknown total is 0
            elapsed = now - self._start
            seconds = elapsed * (self._total / self._done - 1)
            duration = f"{seconds:.0f} s" if seconds < 120 else f"{seconds / 60:.0f} min"
            text += f" of {self._total:,}, about {duration} left"
        self._say(text)


class WaitProgress:
    """Says how many rows are still busy. It estimates no time, because writers decide that."""

    def __init__(self, say: Say) -> None:
        self._say = say
        self._quiet_until = monotonic()
        self.remaining = 0

    def announce(self) -> None:
        """Reports `remaining` before a wait: at once the first time, and then every few seconds."""
        now = monotonic()
        if now >= self._quiet_until:
            self._quiet_until = now + _EVERY_SECONDS
            self._say(f"waiting for other transactions: {counted(self.remaining, 'row')} left")
