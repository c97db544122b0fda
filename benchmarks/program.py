"""What the programs that start their own servers share: the folder, the warnings and the end."""

import argparse
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from benchmarks import interruption, machine
from benchmarks.processes import BenchmarkError


def add_directory_option(parser: argparse.ArgumentParser) -> None:
    """Adds `--directory`, whose value `run` needs."""
    parser.add_argument(
        "--directory", type=Path, default=machine.DISK, help=f"for the data [{machine.DISK}]"
    )


def run(directory: Path, measure: Callable[[Path], None]) -> int:
    """Calls `measure` with a temporary folder in `directory`. Returns the exit code."""
    try:
        with interruption.heeded(), tempfile.TemporaryDirectory(dir=directory) as made:
            folder = Path(made).resolve()
            for warning in machine.warnings(folder):
                print(f"Warning: {warning}\n")
            measure(folder)
    except BenchmarkError as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    return 0
