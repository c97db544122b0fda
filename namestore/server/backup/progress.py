"""Logs how far a long restore has come. A short one logs nothing here."""

from time import monotonic

from namestore.server.logs import get_logger

_EVERY_S = 10.0
# Checking this many names takes seconds, and cannot report meanwhile.
_MANY_NAMES = 100_000

_log = get_logger(__name__)


class BackupProgress:
    """The progress of work in one or more steps. With many `names`, it logs from the start."""

    def __init__(self, names: int = 0) -> None:
        self._due_at = monotonic() + (0.0 if names >= _MANY_NAMES else _EVERY_S)
        self._logged = ""

    def note(self, step: str, **figures: int) -> None:
        """Logs the figures every few seconds. Once it has, it also logs each new step at once."""
        if monotonic() >= self._due_at or self._logged not in ("", step):
            self._due_at, self._logged = monotonic() + _EVERY_S, step
            _log.info(step, **figures)
