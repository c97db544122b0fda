"""Makes SIGTERM end each service within seconds, and Ctrl-C end a command that is starting.

Every service is safe to kill at any time. So a service that is still starting exits at once, and a
service that waits for a database or a node gets only a few seconds to finish its work.

This module imports little, because the commands use it before they import anything else.
"""

import os
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

# Less than the 10 seconds after which Docker kills a container.
STOP_SECONDS_MAX = 8.0
_TERMINATED = 128 + signal.SIGTERM
_INTERRUPTED = 128 + signal.SIGINT


def exit_on_sigterm() -> None:
    """Makes SIGTERM end the process at once, until another handler is set. For the main thread.

    That is the default, except for process 1, as in a container: Linux drops each signal for which
    that process has no handler.
    """
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, _exit_terminated)


def _exit_terminated(*_: object) -> None:
    os._exit(_TERMINATED)


@contextmanager
def before_sigterm(action: Callable[[], None]) -> Iterator[None]:
    """If SIGTERM ends the process during a block, runs an action first.

    It does nothing outside the main thread, or if the program handles that signal itself.
    """
    previous = signal.getsignal(signal.SIGTERM)
    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or previous not in (signal.SIG_DFL, _exit_terminated):
        yield
        return

    def end(*_: object) -> None:
        try:
            action()
        finally:
            signal.signal(signal.SIGTERM, previous)
            signal.raise_signal(signal.SIGTERM)

    signal.signal(signal.SIGTERM, end)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, previous)


@contextmanager
def exiting_on_interrupt() -> Iterator[None]:
    """Makes Ctrl-C end the process at once during a block of imports. For the main thread.

    Catching `KeyboardInterrupt` would not be enough. A compiled module can turn it into an
    `ImportError`, and if it arises in a callback of importlib, Python prints it and goes on.
    """
    if signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        yield  # a shell starts its background jobs with this signal ignored
        return

    def end(*_: object) -> None:
        with suppress(OSError):
            os.write(2, b"interrupted\n")
        os._exit(_INTERRUPTED)

    signal.signal(signal.SIGINT, end)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def exit_soon() -> threading.Timer:
    """Starts a timer that ends the process after `STOP_SECONDS_MAX`, whatever it is doing."""
    timer = threading.Timer(STOP_SECONDS_MAX, os._exit, [_TERMINATED])
    timer.daemon = True
    timer.start()
    return timer


@contextmanager
def stopped_by_sigterm() -> Iterator[threading.Event]:
    """Yields an event that SIGTERM sets. If the block does not end soon after, the process exits.

    Outside the main thread, the event is never set, because only that thread can handle signals.
    """
    import socket

    stop = threading.Event()
    if threading.current_thread() is not threading.main_thread():
        yield stop
        return

    # Python runs no handler while the main thread waits inside a C library, such as the driver of
    # a database that hangs. But it writes each signal's number to a socket, which a thread reads.
    reader, writer = socket.socketpair()
    writer.setblocking(False)
    timers: list[threading.Timer] = []

    def watch() -> None:
        while numbers := reader.recv(64):
            if signal.SIGTERM in numbers:
                timers.append(exit_soon())
                stop.set()
        for timer in timers:  # the block has ended in time
            timer.cancel()

    watcher = threading.Thread(target=watch, name="namestore-signals", daemon=True)
    watcher.start()
    with reader, ExitStack() as undo:
        undo.callback(watcher.join)
        undo.callback(writer.close)
        undo.callback(signal.set_wakeup_fd, signal.set_wakeup_fd(writer.fileno()))
        undo.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, lambda *_: None))
        yield stop
