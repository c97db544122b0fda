"""Interrupts calls at random instructions, like Ctrl-C, but thousands of times per second."""

import signal
from collections.abc import Callable
from types import FrameType
from typing import Any

_STEPS = 100


class Interrupted(BaseException):
    """Takes the place of `KeyboardInterrupt`."""


def interrupted_calls(call: Callable[[], Any], count: int, latest_seconds: float) -> int:
    """Repeats a call, and interrupts each one after a different time.

    Must run on the main thread, which receives the signals.

    Args:
        call: The call. Its own exceptions are not caught.
        count: Number of calls.
        latest_seconds: Maximum time until the interrupt.

    Returns:
        The number of calls that were interrupted before their end.
    """
    found = 0

    def interrupt(_: int, frame: FrameType | None) -> None:
        while frame is not None:
            if frame.f_code is _tried.__code__:  # not after the call, where nothing catches it
                raise Interrupted
            frame = frame.f_back

    previous = signal.signal(signal.SIGALRM, interrupt)
    try:
        for number in range(count):
            after = (_STEPS - number % _STEPS) / _STEPS * latest_seconds
            signal.setitimer(signal.ITIMER_REAL, after)
            try:
                _tried(call)
            except Interrupted:
                found += 1
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, previous)
    return found


def _tried(call: Callable[[], Any]) -> None:
    call()
