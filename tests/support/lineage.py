"""Makes processes end with their parent, however it ends. Linux only."""

import ctypes
import os
import signal

_PARENT_DEATH_SIGNAL = 1

_libc = ctypes.CDLL(None, use_errno=True)


def die_with_parent() -> None:
    """Kills this process (SIGKILL) when the thread that started it ends. Raises OSError."""
    if _libc.prctl(_PARENT_DEATH_SIGNAL, signal.SIGKILL, 0, 0, 0) != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"prctl: {os.strerror(number)}")


def live_with(parent: int) -> bool:
    """Like `die_with_parent`. Returns False if the parent has already ended."""
    die_with_parent()
    return os.getppid() == parent
