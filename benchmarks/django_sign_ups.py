"""Measures sign-ups in Django with and without namestore: `python -m benchmarks.django_sign_ups`.

A sign-up validates a model form and saves it in a transaction on PostgreSQL. One model has a unique
index, and the other a `UniqueNameField`. Their rounds alternate. The figures leave out HTTP and the
password hash, which are the same for both.
"""

from __future__ import annotations

import argparse
import multiprocessing
import statistics
import sys
import tempfile
import time
import uuid
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache
from itertools import product
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.contrib.auth.hashers import make_password
from django.core.management import call_command
from django.db import connection, models, transaction
from django.forms import modelform_factory

from benchmarks import interruption
from benchmarks.names import NAMESPACE
from benchmarks.peers.namestore import Namestore
from benchmarks.peers.postgres import Postgres
from benchmarks.samples import percentile
from namestore.contrib.django import client
from namestore.contrib.django.fields import UniqueNameField

_DISK = Path("/var/tmp")  # noqa: S108 - on a disk, unlike /tmp on many systems; mkdtemp inside
_PLAIN, _NAMESTORE = "unique index", "namestore"


def set_up(dsn: str, endpoints: Sequence[str]) -> None:
    """Configures Django in this process."""
    given = dict(pair.split("=") for pair in dsn.split())
    database = {key.removeprefix("db").upper(): value for key, value in given.items()}
    settings.configure(
        INSTALLED_APPS=["namestore.contrib.django"],
        DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}},
        NAMESTORE={"ENDPOINTS": endpoints, "DATABASE": "benchmark", "TIMEOUT": 30},
    )
    django.setup()


@cache
def user_model(variant: str) -> Any:
    username = models.CharField(max_length=30, unique=True)
    if variant == _NAMESTORE:
        username = UniqueNameField(namespace=NAMESPACE, owner_field="uid", max_length=30)
    attributes = {
        "__module__": __name__,
        "Meta": type("Meta", (), {"app_label": "benchmark"}),
        "uid": models.UUIDField(default=uuid.uuid4),
        "username": username,
    }
    return type(variant.title().replace(" ", ""), (models.Model,), attributes)


def sign_up_for(variant: str, seconds: float) -> list[float]:
    """Signs users up one after the other. Returns the duration of each sign-up in seconds."""
    form = modelform_factory(user_model(variant), fields=["username"])
    durations, end = [], time.perf_counter() + seconds
    while (start := time.perf_counter()) < end:
        with transaction.atomic():
            form({"username": f"Anna.{uuid.uuid4().hex[:16]}"}).save()
        durations.append(time.perf_counter() - start)
    return durations


def measure(pool: Any, workers: int, rounds: int, seconds: float) -> int:
    """Prints a row for each variant. Returns the number of sign-ups with namestore."""
    rates: dict[str, list[float]] = {_PLAIN: [], _NAMESTORE: []}
    durations: dict[str, list[float]] = {_PLAIN: [], _NAMESTORE: []}
    count = 0
    for number, variant in product(range(rounds + 1), rates):
        is_warm_up = number == 0
        arguments = [(variant, min(seconds, 1.0) if is_warm_up else seconds)] * workers
        found = pool.starmap(sign_up_for, arguments, chunksize=1)
        count += sum(map(len, found)) if variant == _NAMESTORE else 0
        if not is_warm_up:
            rates[variant].append(sum(len(each) / sum(each) for each in found))
            durations[variant] += [duration for each in found for duration in each]
    for variant, rate in rates.items():
        median, slow = (1000 * percentile(durations[variant], p) for p in (50, 99))
        print(
            f"| {workers} | {variant} | {statistics.median(rate):,.0f} "
            f"({min(rate):,.0f} to {max(rate):,.0f}) | {median:.1f} | {slow:.1f} |",
            flush=True,
        )
    return count


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__.split(":")[0])
    parser.add_argument("--rounds", type=int, default=3, help="of each variant [3]")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each round [2]")
    parser.add_argument("--workers", type=int, nargs="+", default=[1, 4], help="processes [1 4]")
    options = parser.parse_args(arguments)
    with interruption.heeded(), ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=_DISK)))
        postgres, cluster = Postgres(), Namestore()
        for peer in (postgres, cluster):
            (folder / peer.name).mkdir()
            stack.callback(peer.stop)
            peer.start(folder / peer.name)
        addresses = postgres.address()["dsn"][0], cluster.address()["endpoints"]
        set_up(*addresses)
        call_command("migrate", verbosity=0)
        with connection.schema_editor() as editor:
            for variant in (_PLAIN, _NAMESTORE):
                editor.create_model(user_model(variant))
        print(f"Django {django.__version__}, PostgreSQL {postgres.version()}, three local nodes\n")
        print("| workers | uniqueness | sign-ups per second | median ms | 99th percentile ms |")
        print("|---:|---|---:|---:|---:|")
        count = 0
        for workers in options.workers:
            with multiprocessing.get_context("spawn").Pool(workers, set_up, addresses) as pool:
                count += measure(pool, workers, options.rounds, options.seconds)
        start = time.perf_counter()
        make_password("a password")
        print(f"\nHashing one password takes {1000 * (time.perf_counter() - start):.0f} ms more.")
        confirmed = sum(not record.pending for record in client().list(f"{NAMESPACE}:"))
        if not count == confirmed == user_model(_NAMESTORE).objects.count():
            print(f"error: {count} sign-ups, but {confirmed} confirmed names", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
