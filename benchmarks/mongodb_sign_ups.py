"""Measures sign-ups on MongoDB with and without namestore: `python -m benchmarks.mongodb_sign_ups`.

A sign-up stores a user with a unique username and a unique email address, in a replica set of three
with the write concern "majority". One collection has two unique indexes, which it could not have if
it were sharded. The other has `UniqueNames`. Their rounds alternate.
"""

from __future__ import annotations

import shutil
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from pymongo import MongoClient

from benchmarks import interruption, sign_ups
from benchmarks.names import NAMESPACE
from benchmarks.peers.namestore import Namestore
from benchmarks.sign_ups import DISK, WITH_NAMESTORE
from namestore import NameStore
from namestore.contrib.documents import UniqueNames
from namestore.contrib.mongodb import MongoStore
from namestore.policy import PRESETS
from tests.support.mongodb import ReplicaSet

_PLAIN = "unique indexes"
_FIELDS = {"username": NAMESPACE, "email": "email"}
_sign_up: dict[str, Callable[[dict[str, Any]], object]] = {}


def set_up(url: str, endpoints: Sequence[str]) -> None:
    """Connects this process."""
    database = MongoClient(url, w="majority").benchmark
    names, store = NameStore(endpoints, timeout=30), MongoStore(database.users)
    users = UniqueNames(names, store, database="benchmark", fields=_FIELDS)
    _sign_up.update({_PLAIN: database.indexed.insert_one, WITH_NAMESTORE: users.create})


def sign_up_for(variant: str, seconds: float) -> list[float]:
    """Signs users up one after the other. Returns the duration of each sign-up in seconds."""
    durations, end = [], time.perf_counter() + seconds
    while (start := time.perf_counter()) < end:
        name = f"Anna.{uuid.uuid4().hex[:16]}"
        _sign_up[variant]({"username": name, "email": f"{name}@example.org"})
        durations.append(time.perf_counter() - start)
    return durations


def main(arguments: Sequence[str]) -> int:
    options = sign_ups.options(__doc__, arguments)
    if not shutil.which("mongod"):
        print("error: mongod is not on the PATH; .ci/run shows how to install it", file=sys.stderr)
        return 2
    with interruption.heeded(), ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=DISK)))
        mongodb = stack.enter_context(ReplicaSet(members=3, parent=folder))
        database = mongodb.client.benchmark
        database.create_collection("users")
        for field in _FIELDS:
            database.indexed.create_index(field, unique=True)
        cluster = Namestore()
        stack.callback(cluster.stop)
        cluster.start(folder)
        endpoints = cluster.address()["endpoints"]
        names = stack.enter_context(NameStore(endpoints, timeout=30))
        names.put_namespace("email", PRESETS["email"])
        version = mongodb.client.server_info()["version"]
        print(f"MongoDB {version} with three members, three local nodes\n")
        count = sign_ups.compare(options, _PLAIN, sign_up_for, set_up, (mongodb.url, endpoints))
        for field, namespace in _FIELDS.items():
            confirmed = sum(not record.pending for record in names.list(f"{namespace}:"))
            if not count == confirmed == database.users.count_documents({field: {"$exists": True}}):
                print(f"error: {count} sign-ups, but {confirmed} confirmed names", file=sys.stderr)
                return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
