"""Measures a protected column: `python -m benchmarks.protect`.

Two tables in one PostgreSQL have a unique index, and one also has the triggers of `protect`. One
caller writes to them in rounds that alternate.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import psycopg

from benchmarks import interruption, machine
from benchmarks.names import NAMESPACE
from benchmarks.systems.postgres import running_postgres
from benchmarks.systems.registry import Registry
from namestore import NameStore
from namestore.localcluster._process import HOST, free_ports

_CLI = (sys.executable, "-c", "from namestore.cli.main import main; main()")
_TITLES = {"plain": "unique index", "protected": "`protect`"}  # by table
_INSERTS_PER_ROUND = 100


def _name() -> str:
    return f"Anna.{uuid.uuid4().hex[:16]}"


def _insert(db: psycopg.Connection, table: str) -> None:
    db.execute(f"INSERT INTO {table} (username) VALUES (%s)", [_name()])  # noqa: S608


def _copy(db: psycopg.Connection, rows: int, table: str) -> None:
    with db.cursor().copy(f"COPY {table} (username) FROM STDIN") as copy:
        copy.write("".join(f"{_name()}\n" for _ in range(rows)))


def _median_seconds(
    write: Callable[[str], None], names: NameStore, rounds: int, writes: int
) -> dict[str, float]:
    durations: dict[str, list[float]] = {table: [] for table in _TITLES}
    for _ in range(rounds):
        for table in _TITLES:
            for _ in range(writes):
                began = time.perf_counter()
                write(table)
                durations[table].append(time.perf_counter() - began)
            while names.claims.list():  # so that no round pays for the one before it
                time.sleep(0.2)
    return {table: statistics.median(each) for table, each in durations.items()}


@contextmanager
def _protected(url: str, endpoints: str) -> Iterator[None]:
    """Protects the column, and runs its agent."""
    cli, address = [*_CLI, "--endpoints", endpoints], f"{HOST}:{free_ports(1)[0]}"
    words = [*cli, "agent", url, "--listen", address]
    with subprocess.Popen(words, stderr=subprocess.DEVNULL) as agent:
        try:
            words = [*cli, "protect", url, "protected.username", "--namespace", NAMESPACE]
            words += ["--database", "benchmark", "--agent", address]
            subprocess.run(words, check=True, stdout=subprocess.DEVNULL)
            yield
        finally:
            agent.terminate()


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__.split(":")[0])
    parser.add_argument("--rounds", type=int, default=3, help="of each table [3]")
    parser.add_argument("--rows", type=int, default=10_000, help="of a COPY [10000]")
    options = parser.parse_args(arguments)
    with interruption.heeded(), ExitStack() as stack:
        enter = stack.enter_context
        folder = Path(enter(tempfile.TemporaryDirectory(dir=machine.DISK)))
        url = enter(running_postgres(folder / "postgres", has_standby=False))
        endpoints = enter(Registry(folder / "registry")).endpoints
        names = enter(NameStore(endpoints, timeout=60))
        db = enter(psycopg.connect(url, autocommit=True))
        for table in _TITLES:
            db.execute(f"CREATE TABLE {table} (id serial PRIMARY KEY, username text UNIQUE)")
        enter(_protected(url, endpoints))

        inserts = _median_seconds(partial(_insert, db), names, options.rounds, _INSERTS_PER_ROUND)
        copies = _median_seconds(partial(_copy, db, options.rows), names, options.rounds, 1)
        print(f"| | `INSERT`, ms | `COPY` of {options.rows:,} rows, s |\n|---|---:|---:|")
        for table, title in _TITLES.items():
            print(f"| {title} | {1000 * inserts[table]:.1f} | {copies[table]:.2f} |")

        rows = options.rounds * (_INSERTS_PER_ROUND + options.rows)
        confirmed = sum(not record.pending for record in names.list(f"{NAMESPACE}:"))
        if rows != confirmed:
            print(f"error: {rows} rows, but {confirmed} confirmed names", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
