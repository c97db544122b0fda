"""Runs programs in a separate process, to test their effects on it or how they end."""

from __future__ import annotations

import subprocess
import sys
import textwrap


def run_python(program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    """Dedents a program, and runs it for up to a minute. Captures its output."""
    return subprocess.run(
        [sys.executable, "-c", textwrap.dedent(program), *map(str, arguments)],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
