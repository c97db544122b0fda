"""A process beside the agent that ends the database's wait when the agent hangs.

The kernel accepts connections even for a process that is stopped. From version 16, PostgreSQL then
waits without a limit, because dblink ignores `connect_timeout`. A sign-up would hang instead of
trying the next agent.

So the agent starts this process, shares its listening sockets with it, and sends it a *beat* four
times a second. When the beats stop, the watchdog accepts and closes new connections, and at last
kills the agent. It runs as a script, and imports nothing of namestore.
"""

import asyncio
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

_BEAT_SECONDS = 0.25
# After this silence, it closes new connections, so that the database tries the next agent.
_TURN_AWAY_SECONDS = 2.0
# After this one, it kills the agent. That ends the connections which the agent has accepted.
_KILL_SECONDS = 30.0


async def keep_watched(listeners: Sequence[int]) -> None:
    """Starts the watchdog process and sends it beats, until this task is cancelled.

    `listeners` are the file descriptors of the agent's listening sockets, which the watchdog
    inherits. A cancel kills the watchdog.
    """
    # With -I and -S, Python runs this file without the environment's paths and without packages.
    command = sys.executable, "-I", "-S", __file__, str(os.getpid()), *map(str, listeners)
    while True:  # starts another watchdog if something has killed this one
        # A new session keeps signals from the agent's terminal, such as Ctrl-C, away from the
        # watchdog.
        process = await asyncio.create_subprocess_exec(
            *command, stdin=asyncio.subprocess.PIPE, pass_fds=listeners, start_new_session=True
        )
        try:
            while process.stdin is not None and process.returncode is None:
                process.stdin.write(b".")  # a beat
                await asyncio.sleep(_BEAT_SECONDS)
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()


def _watch(agent: int, *descriptors: int) -> None:
    """Runs in the watchdog process: reads beats from standard input, and acts when they stop.

    `agent` is the agent's process id, and `descriptors` are its listening sockets. The function
    returns when the agent has exited.
    """
    listeners = [socket.socket(fileno=each) for each in descriptors]
    for listener in listeners:
        listener.setblocking(False)
    last_beat_at = time.monotonic()
    while True:
        # Measure first, and then look for beats. In the other order, a delay of the watchdog itself
        # between the two steps would count as the agent's silence.
        silence = time.monotonic() - last_beat_at
        readable, _, _ = select.select([sys.stdin], [], [], 0.05)
        if readable:
            if not os.read(sys.stdin.fileno(), 4096):  # the agent's end of the pipe is closed
                return
            last_beat_at = time.monotonic()
        elif silence > _KILL_SECONDS:
            # Kill before logging. The agent may hang because nothing reads its log, and the
            # watchdog would then hang on the same log.
            os.kill(agent, signal.SIGKILL)
            for listener in listeners:
                listener.close()
            sys.exit(f"the agent did not run for {silence:.0f} s, so its watchdog has killed it")
        elif silence > _TURN_AWAY_SECONDS:
            for listener in listeners:
                with suppress(OSError):  # `accept` raises once no further connection waits
                    while True:
                        connection, _ = listener.accept()
                        connection.close()


if __name__ == "__main__":
    _watch(*map(int, sys.argv[1:]))
