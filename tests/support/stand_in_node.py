"""A program that accepts a node's arguments and does nothing, to test process control.

The environment variable STAND_IN selects its behavior. Unset: run until a signal. `deaf`: ignore
SIGTERM. A number: exit at once with this code.
"""

import os
import signal
import sys


def say(line: str) -> None:
    """Writes a line to the log, and flushes it."""
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


how = os.environ.get("STAND_IN", "")
say("arguments: " + " ".join(sys.argv[1:]))
if how.isdigit():
    say("this is why it failed")
    sys.exit(int(how))
# With a handler and `signal.pause`, a signal that arrives just before the pause would be missed.
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
say("ready")
signal.sigwait([signal.SIGTERM])
while how == "deaf":
    signal.sigwait([signal.SIGTERM])
