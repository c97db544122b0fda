"""Logs how far a long restore has come. A short one logs nothing here."""

from __future__ import annotations

from time import monotonic

from namestore.logs import get_logger

# The first line comes early, because the next step may be long and unable to report.
_FIRST_S, _EVERY_S = 1.0, 10.0

_log = get_logger(__name__)


class Progress:
    """The progress of work that has one or more steps."""

    def __init__(self) -> None:
        self._due_at = monotonic() + _FIRST_S
        self._logged = ""

    def note(self, step: str, **figures: int) -> None:
        """Logs the figures every few seconds. Once it has, it also logs each new step at once."""
        if monotonic() >= self._due_at or self._logged not in ("", step):
            self._due_at, self._logged = monotonic() + _EVERY_S, step
            _log.info(step, **figures)
