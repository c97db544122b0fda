"""Measures sign-ups on each engine, with and without an agent: `python -m benchmarks.agent`.

Worker processes save Django forms. The row "namestore" uses a `UniqueNameField`, and the row "one
agent" a protected column. Their rounds alternate.
"""

from __future__ import annotations

import argparse
import multiprocessing
import sys
import uuid
from collections.abc import Sequence

import psycopg

from benchmarks import sign_ups
from benchmarks.django_sign_ups import running_site, set_up, sign_up_for, user_model
from benchmarks.names import NAMESPACE
from benchmarks.peers.interface import OWNER, BenchmarkError
from benchmarks.peers.namestore import Namestore
from benchmarks.peers.on_postgres import OnPostgres
from benchmarks.protect import protected
from benchmarks.sign_ups import WITH_NAMESTORE
from namestore.contrib.django import client

_AGENT = "one agent"
_BATCHES, _NAMES_PER_BATCH = 40, 500
_SIZE = "SELECT pg_total_relation_size(oid) FROM pg_class WHERE relname = 'state'"


def _print_size(url: str) -> None:
    """Fills an empty registry, and prints the size of its table with the index."""
    for _ in range(_BATCHES):
        names = [f"{NAMESPACE}:Anna.{uuid.uuid4().hex[:16]}" for _ in range(_NAMES_PER_BATCH)]
        if not all(client().register_many(names, OWNER)):
            raise BenchmarkError("a new name was refused")
    with psycopg.connect(url) as connection:
        [(size,)] = connection.execute(_SIZE).fetchall()
    count = _BATCHES * _NAMES_PER_BATCH
    print(f"{count:,} names of one owner take {size / count:.0f} bytes each.\n", flush=True)


def _measure(engine: type[Namestore], options: argparse.Namespace) -> None:
    cluster = engine()
    print(f"\n{cluster.facts.title}\n", flush=True)
    with running_site((_AGENT, WITH_NAMESTORE), cluster) as (postgres, endpoints):
        if url := cluster.engine().get("postgres"):
            _print_size(url)
        columns = {f"{user_model(_AGENT)._meta.db_table}.username": NAMESPACE}
        with protected(postgres.url(), ",".join(endpoints), "triggers", columns):
            addresses = postgres.address()["dsn"][0], endpoints
            sign_ups.compare(options, _AGENT, sign_up_for, set_up, addresses)


def main(arguments: Sequence[str]) -> int:
    options = sign_ups.options(__doc__, arguments)
    for engine in (Namestore, OnPostgres):  # a process can configure Django only once
        run = multiprocessing.get_context("spawn").Process(target=_measure, args=(engine, options))
        run.start()
        run.join()
        if run.exitcode:
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
