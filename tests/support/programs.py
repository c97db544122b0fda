"""Runs programs in a separate process, to test their effects on it or how they end."""

from __future__ import annotations

import subprocess
import sys
import textwrap
from subprocess import PIPE
from typing import Any


def run_program(*command: object, **options: Any) -> subprocess.CompletedProcess[str]:
    """Runs a program with options of `subprocess.run`, and captures its output."""
    usual: dict[str, Any] = {"stdout": PIPE, "stderr": PIPE, "text": True, "timeout": 120}
    return subprocess.run([str(word) for word in command], check=False, **usual | options)


def run_python(
    program: str, *arguments: object, **options: Any
) -> subprocess.CompletedProcess[str]:
    """Dedents a Python program, and runs it."""
    return run_program(sys.executable, "-c", textwrap.dedent(program), *arguments, **options)
