"""Measures sign-ups in Django with and without namestore: `python -m benchmarks.django_sign_ups`.

A sign-up validates a model form and saves it in a transaction on PostgreSQL. One model has a unique
index, and the other a `UniqueNameField`. Their rounds alternate. The figures leave out HTTP and the
password hash, which are the same for both.
"""

from __future__ import annotations

import sys
import tempfile
import time
import uuid
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from typing import Any

import django
from django.conf import settings
from django.contrib.auth.hashers import make_password
from django.core.management import call_command
from django.db import connection, models, transaction
from django.forms import modelform_factory

from benchmarks import interruption, sign_ups
from benchmarks.names import NAMESPACE
from benchmarks.peers.namestore import Namestore
from benchmarks.peers.postgres import Postgres
from benchmarks.sign_ups import DISK, WITH_NAMESTORE
from namestore.contrib.django import client
from namestore.contrib.django.fields import UniqueNameField

_PLAIN = "unique index"


def django_database(dsn: str) -> dict[str, str]:
    """Returns an entry for Django's setting `DATABASES`."""
    given = dict(pair.split("=") for pair in dsn.split())
    database = {key.removeprefix("db").upper(): value for key, value in given.items()}
    return {"ENGINE": "django.db.backends.postgresql", **database}


def set_up(dsn: str, endpoints: Sequence[str]) -> None:
    """Configures Django in this process."""
    settings.configure(
        INSTALLED_APPS=["namestore.contrib.django"],
        DATABASES={"default": django_database(dsn)},
        NAMESTORE={"ENDPOINTS": endpoints, "DATABASE": "benchmark", "TIMEOUT": 30},
    )
    django.setup()


@cache
def user_model(variant: str) -> Any:
    username = models.CharField(max_length=30, unique=True)
    if variant == WITH_NAMESTORE:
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


@contextmanager
def running_site(
    variants: Iterable[str], cluster: Namestore | None = None
) -> Iterator[tuple[Postgres, Sequence[str]]]:
    """Starts PostgreSQL and three nodes, sets Django up, and creates a table for each variant.

    `cluster` has not started yet. The default uses Raft.

    Yields:
        The server, and the endpoints of the nodes.
    """
    with interruption.heeded(), ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=DISK)))
        postgres, cluster = Postgres(), cluster or Namestore()
        for peer in (postgres, cluster):
            (folder / peer.name).mkdir()
            stack.callback(peer.stop)
            peer.start(folder / peer.name)
        endpoints = cluster.address()["endpoints"]
        set_up(postgres.address()["dsn"][0], endpoints)
        call_command("migrate", verbosity=0)
        with connection.schema_editor() as editor:
            for variant in variants:
                editor.create_model(user_model(variant))
        yield postgres, endpoints


def main(arguments: Sequence[str]) -> int:
    options = sign_ups.options(__doc__, arguments)
    with running_site((_PLAIN, WITH_NAMESTORE)) as (postgres, endpoints):
        addresses = postgres.address()["dsn"][0], endpoints
        print(f"Django {django.__version__}, PostgreSQL {postgres.version()}, three local nodes\n")
        count = sign_ups.compare(options, _PLAIN, sign_up_for, set_up, addresses)
        start = time.perf_counter()
        make_password("a password")
        print(f"\nHashing one password takes {1000 * (time.perf_counter() - start):.0f} ms more.")
        confirmed = sum(not record.pending for record in client().list(f"{NAMESPACE}:"))
        if not count == confirmed == user_model(WITH_NAMESTORE).objects.count():
            print(f"error: {count} sign-ups, but {confirmed} confirmed names", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
