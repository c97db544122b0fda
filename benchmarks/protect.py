"""Measures a protected column: `python -m benchmarks.protect`.

Three tables in one PostgreSQL have a unique index. One also has a `UniqueNameField` of Django, and
one the triggers of `protect`. One caller writes to them in rounds that alternate.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial

from django.db import connection

from benchmarks.django_sign_ups import running_site, user_model
from benchmarks.names import NAMESPACE
from benchmarks.sign_ups import WITH_NAMESTORE
from namestore.contrib.django import client
from namestore.localcluster._process import HOST, free_ports

_CLI = (sys.executable, "-c", "from namestore.cli.main import main; main()")
_PLAIN, _PROTECTED = "unique index", "protect"
_TITLES = {_PLAIN: _PLAIN, WITH_NAMESTORE: "Django field", _PROTECTED: "`protect`"}


def _name() -> str:
    return f"Anna.{uuid.uuid4().hex[:16]}"


def _table(variant: str) -> str:
    return str(user_model(variant)._meta.db_table)


def _insert(variant: str) -> None:
    user_model(variant).objects.create(username=_name())


def _update(variant: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(f"UPDATE {_table(variant)} SET seen = seen + 1 WHERE id = 1")  # noqa: S608


def _copy(rows: int, variant: str) -> None:
    lines = "".join(f"{uuid.uuid4()}\t{_name()}\n" for _ in range(rows))
    statement = f"COPY {_table(variant)} (uid, username) FROM STDIN"
    with connection.cursor() as cursor, cursor.copy(statement) as copy:
        copy.write(lines)


def _medians_ms(
    write: Callable[[str], None], variants: Sequence[str], rounds: int, each: int
) -> dict[str, float]:
    durations: dict[str, list[float]] = {variant: [] for variant in variants}
    for _ in range(rounds):
        for variant in variants:
            for _ in range(each):
                start = time.perf_counter()
                write(variant)
                durations[variant].append(time.perf_counter() - start)
            while client().claims.list():  # so that no round pays for the one before it
                time.sleep(0.2)
    return {variant: 1000 * statistics.median(found) for variant, found in durations.items()}


@contextmanager
def protected(
    url: str, endpoints: str, database: str, columns: Mapping[str, str]
) -> Iterator[None]:
    """Protects columns, each in its namespace, and runs their agent."""
    cli, (port,) = [*_CLI, "--endpoints", endpoints], free_ports(1)
    words = [*cli, "agent", url, "--listen", f"{HOST}:{port}"]
    with subprocess.Popen(words, stderr=subprocess.DEVNULL) as agent:
        try:
            for column, namespace in columns.items():
                words = [*cli, "protect", url, column, "--namespace", namespace]
                words += ["--database", database, "--owner-column", "uid"]
                words += ["--agent", f"{HOST}:{port}"]
                subprocess.run(words, check=True, capture_output=True)
            yield
        finally:
            agent.terminate()


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__.split(":")[0])
    parser.add_argument("--rounds", type=int, default=3, help="of each variant [3]")
    parser.add_argument("--rows", type=int, default=10_000, help="of a COPY [10000]")
    options = parser.parse_args(arguments)
    with running_site(_TITLES) as (postgres, endpoints), ExitStack() as stack:
        with connection.schema_editor() as editor:
            for variant in _TITLES:
                editor.execute(f"ALTER TABLE {_table(variant)} ADD seen integer DEFAULT 0")

        columns = {f"{_table(_PROTECTED)}.username": NAMESPACE}
        stack.enter_context(protected(postgres.url(), ",".join(endpoints), "triggers", columns))

        inserts = _medians_ms(_insert, list(_TITLES), options.rounds, 200)
        with connection.cursor() as cursor:  # the disk's noise would hide the difference
            cursor.execute("SET synchronous_commit = off")
            updates = _medians_ms(_update, list(_TITLES), 10 * options.rounds, 200)
            cursor.execute("RESET synchronous_commit")
        copies = _medians_ms(partial(_copy, options.rows), [_PLAIN, _PROTECTED], options.rounds, 1)

        print(f"PostgreSQL {postgres.version()}, three local nodes; medians\n")
        print(
            f"| | insert, ms | update of another column, ms | `COPY` of {options.rows:,} rows, s |"
        )
        print("|---|---:|---:|---:|")
        for variant, title in _TITLES.items():
            copy = f"{copies[variant] / 1000:.2f}" if variant in copies else "not protected"
            print(f"| {title} | {inserts[variant]:.1f} | {updates[variant]:.3f} | {copy} |")
        rows = sum(user_model(each).objects.count() for each in (WITH_NAMESTORE, _PROTECTED))
        confirmed = sum(not record.pending for record in client().list(f"{NAMESPACE}:"))
        if rows != confirmed:
            print(f"error: {rows} rows, but {confirmed} confirmed names", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
