"""Calls PostgreSQL with its own load generator, because a Python process would limit it.

Each statement ends with `\\gset`, which stops pgbench unless it returns exactly one row. So every
answer is checked.
"""

# ruff: noqa: S608  # the statements contain only constants

from __future__ import annotations

import math
import resource
import tempfile
from pathlib import Path

from benchmarks.peers.interface import OWNER
from benchmarks.processes import run
from benchmarks.samples import Outcome

# pgbench cannot compute the names that the other callers use, so it has its own.
_SEEN = 10_000
LOAD_SEEN = (
    f"INSERT INTO names SELECT 'user:Tom.Kim' || n, '{OWNER}' FROM generate_series(1, {_SEEN}) n"
)
_DRAW = f"\\set new random(1, {10**17})\n\\set seen random(1, {_SEEN})\n"
# In two parts, because pgbench would take `:Maria` for a variable.
_NEW, _TAKEN = "'user:' || 'Maria.Lopez' || :new", "'user:' || 'Tom.Kim' || :seen"

_INSERT = f"INSERT INTO names VALUES ({{}}, '{OWNER}') ON CONFLICT DO NOTHING RETURNING 1 AS one"
_REGISTER = _INSERT.format(_NEW) + " \\gset\n"
_CONFIRM = (
    f"UPDATE names SET owner = owner WHERE name = {_NEW} AND owner = '{OWNER}' "
    "RETURNING 1 AS one \\gset\n"
)
_IF_EMPTY = "SELECT 1 AS one WHERE NOT EXISTS (SELECT FROM {}) \\gset\n"
_REFUSED = f"WITH added AS ({_INSERT.format(_TAKEN)}) {_IF_EMPTY.format('added')}"
_FOUND = f"SELECT 1 AS one FROM names WHERE name = {_TAKEN} \\gset\n"
_ABSENT = _IF_EMPTY.format(f"names WHERE name = {_NEW}")

# By kind of call (see `load.Task`): the scripts, each with its share in percent.
SCRIPTS = {
    "register": {_REGISTER: 100},
    "mixed": {_REGISTER: 94, _REFUSED: 6},
    "sign-up": {_REGISTER + _CONFIRM: 100},
    "check": {_FOUND: 50, _ABSENT: 50},
    "lookup": {_FOUND: 50, _ABSENT: 50},
    "read-mostly": {_FOUND: 45, _ABSENT: 45, _REGISTER: 10},
}


def measure(program: str, dsn: str, kind: str, connections: int, seconds: float) -> Outcome:
    """Calls for `seconds`, rounded up to whole ones. Each connection has one call in progress.

    Raises:
        BenchmarkError: A call failed, or got a wrong answer.
    """
    with tempfile.TemporaryDirectory() as folder:
        command = [program, "--no-vacuum", "--protocol=prepared", f"--time={math.ceil(seconds)}"]
        command += [f"--client={connections}", "--jobs=2", "--log", f"--log-prefix={folder}/log"]
        for number, (script, share) in enumerate(SCRIPTS[kind].items()):
            path = Path(folder, f"{number}.sql")
            path.write_text(_DRAW + script)
            command.append(f"--file={path}@{share}")
        before = _children_cpu_seconds()
        run([*command, dsn])
        spent = _children_cpu_seconds() - before
        lines = "".join(log.read_text() for log in Path(folder).glob("log*")).splitlines()
    # A line has: client, number, latency in µs, script, and the end in seconds and µs.
    calls = [list(map(int, line.split())) for line in lines]
    latencies_us = [call[2] for call in calls]
    ends = [call[4] + call[5] / 1e6 for call in calls]
    return Outcome(len(calls), max(ends) - min(ends), spent, latencies_us)


def _children_cpu_seconds() -> float:
    used = resource.getrusage(resource.RUSAGE_CHILDREN)
    return used.ru_utime + used.ru_stime
