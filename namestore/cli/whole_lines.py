"""Prints many lines at once, so that Ctrl-C or SIGTERM ends the output after a whole line.

A script resumes `watch` after the last revision that it has read. If the output ended within a
line, the script would see that line's revision, and skip its change.
"""

import select
import sys
from collections.abc import Iterable
from typing import Final

from namestore._platform.terminal import emit
from namestore.cli.interrupts import interrupts

_PIPE_BUF: Final[int] = getattr(select, "PIPE_BUF", 4096)  # Windows has none


def emit_lines(lines: Iterable[str]) -> None:
    """Like `emit` for each line, but with fewer writes.

    A pipe takes a write of up to `_PIPE_BUF` bytes either whole or not at all. So a signal can end
    the process at any time, even if the reader is stuck. It has to wait only for a longer line.
    """
    encoding = sys.stdout.encoding or "utf-8"
    part: list[str] = []
    part_bytes = 0
    for line in lines:
        line_bytes = len(line.encode(encoding, "backslashreplace")) + 1
        if part and part_bytes + line_bytes > _PIPE_BUF:
            emit("\n".join(part))
            part, part_bytes = [], 0
        if line_bytes > _PIPE_BUF:
            with interrupts.deferred(), interrupts.termination_deferred():
                emit(line)
        else:
            part.append(line)
            part_bytes += line_bytes
    if part:
        emit("\n".join(part))
