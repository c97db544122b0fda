"""Files that an operator can replace while a node runs: certificates and the configuration.

Invariant: files that could not be used are tried again, even if they look the same. A cure such as
`chmod` changes neither their inode nor their time of modification.
"""

import math
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from namestore.errors import ConfigError
from namestore.server.logs import get_logger

_log = get_logger(__name__)


class ReloadedFiles[T]:
    """A value made from files, which are read again when they change. Thread-safe.

    While the files cannot be used, the previous value stays.

    Args:
        paths: The files.
        read: Reads the files and returns the value. Raises `ConfigError`.
        subject: Names the log events: "callers" gives `callers.reloaded` and
            `callers.not_reloaded`. Empty: nothing is logged.
        retry_s: The interval between attempts to use files that could not be used.
        earlier: The value from an earlier reading. The files may have changed since then, so the
            first call of `current` reads them. None: they are read now, which can raise.

    Attributes:
        problem: Why the last reading failed. Empty: it did not.
    """

    def __init__(
        self,
        paths: Sequence[Path],
        read: Callable[[], T],
        *,
        subject: str = "",
        retry_s: float = 1.0,
        earlier: T | None = None,
    ) -> None:
        self._paths = paths
        self._read = read
        self._subject = subject
        self._retry_s = retry_s
        self._lock = threading.Lock()
        self._state = self._look() if earlier is None else None
        self._current = read() if earlier is None else earlier
        self._retry_at = math.inf
        self.problem = ""

    def current(self) -> T:
        """Returns the value. First reads the files, if they have changed or a retry is due."""
        if self._look() != self._state or time.monotonic() >= self._retry_at:
            self.reload()
        return self._current

    def reload(self) -> str:
        """Reads the files, even if they look the same. Returns why they cannot be used, or ""."""
        with self._lock:
            state = self._look()
            try:
                found, problem = self._read(), ""
            except (ConfigError, OSError) as error:  # perhaps only one file has been replaced yet
                found, problem = self._current, str(error)
            if self._look() != state:  # the next call of `current` tries again
                return f"{self._paths[0]} is being replaced"
            if self._subject:
                self._log_news(found, problem, have_changed=state != self._state)
            self._state, self._current, self.problem = state, found, problem
            self._retry_at = time.monotonic() + self._retry_s if problem else math.inf
            return problem

    def _log_news(self, found: T, problem: str, *, have_changed: bool) -> None:
        """Logs the result of a reading, unless it repeats the previous result."""
        if problem:
            if have_changed or problem != self.problem:
                _log.warning(f"{self._subject}.not_reloaded", reason=problem)
        elif self.problem or found != self._current:
            _log.info(f"{self._subject}.reloaded", file=str(self._paths[0]))

    def _look(self) -> list[tuple[int, int] | None]:
        """The inode and modification time of each file; None if it is missing."""
        found: list[tuple[int, int] | None] = []
        for path in self._paths:
            try:
                about = path.stat()
                found.append((about.st_ino, about.st_mtime_ns))
            except OSError:
                found.append(None)
        return found
