"""What the benchmarks with millions of names share: options, the import, and the report."""

import argparse
import itertools
import multiprocessing
import os
import re
import sys
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

from benchmarks import interruption
from benchmarks.names import NAMESPACE, POLICY, seen_name
from namestore import NameStore
from namestore.errors import OutcomeUnknown, Unavailable
from namestore.localcluster import LocalCluster

CALL_SECONDS = 60.0
_BATCH = 1000


class Table:
    """Figures, printed as they come."""

    def add(self, what: str, value: str) -> None:
        print(f"{what:<52} {value:>24}", flush=True)

    def seconds(self, what: str, seconds: float) -> None:
        self.add(what, f"{seconds:,.3f} s")


def fill(endpoints: str, start: int, stop: int, step: int) -> int:
    """Registers every `step`-th batch between; in a process of its own. How many were granted."""
    granted = 0
    with NameStore(endpoints, timeout=CALL_SECONDS) as store:
        for first in range(start, stop, step):
            names = [seen_name(number) for number in range(first, min(first + _BATCH, stop))]
            granted += _register(store, names)
    return granted


def _register(store: NameStore, names: list[str]) -> int:
    identity = os.urandom(16)
    for attempt in itertools.count(1):
        try:
            return sum(map(bool, store.register_many(names, "owner", request_id=identity)))
        except Unavailable, OutcomeUnknown:
            if attempt == 20:
                raise
            time.sleep(0.1 * attempt)
    raise AssertionError("unreachable")


def import_names(cluster: LocalCluster, table: Table, names: int, callers: int) -> int:
    """Returns the number of names that were granted."""
    began, done = time.monotonic(), 0
    part = max(_BATCH * callers, names // 10)
    context = multiprocessing.get_context("spawn")  # nothing forks where gRPC runs
    with ProcessPoolExecutor(callers, context) as pool:
        for start in range(0, names, part):
            stop, step = min(start + part, names), _BATCH * callers
            shares = [
                pool.submit(fill, cluster.endpoints, start + caller * _BATCH, stop, step)
                for caller in range(callers)
            ]
            done += sum(share.result() for share in shares)
            rate = done / (time.monotonic() - began)
            print(f"  {done:,} names, {rate:,.0f} a second so far", file=sys.stderr, flush=True)
    # Among a hundred million, `seen_name` draws three twice.
    assert 0 <= names - done <= names // 20_000_000, f"{done:,} of {names:,} were granted"
    seconds = time.monotonic() - began
    table.add("import through register_many", f"{names / seconds:,.0f} names/s")
    return done


def set_policy(cluster: LocalCluster) -> None:
    with cluster.connect() as store:
        assert store.put_namespace(NAMESPACE, POLICY)


def memory_mib(cluster: LocalCluster, node_id: str) -> dict[str, float]:
    """Returns the memory of a node, by the names in proc(5). Raises `OSError` if it is gone."""
    status = Path(f"/proc/{cluster.process(node_id).pid}/status").read_text()
    return {name: int(size) / 1024 for name, size in re.findall(r"(\w+):\s+(\d+) kB", status)}


def run(
    measure: Callable[[Path, int, int, bool], None], description: str, names: int, callers: int
) -> None:
    """Parses the command line, and calls `measure(directory, names, callers, with_policy)`."""
    parser = argparse.ArgumentParser(description=description.splitlines()[0])
    parser.add_argument("--names", type=int, default=names)
    parser.add_argument("--callers", type=int, default=callers, help="processes that import")
    parser.add_argument("--directory", type=Path, help="where the data goes [default: temporary]")
    parser.add_argument("--no-policy", action="store_true", help="omit the username policy")
    arguments = parser.parse_args()
    with (
        interruption.heeded(),
        tempfile.TemporaryDirectory(prefix="namestore-benchmark-", dir=arguments.directory) as path,
    ):
        measure(Path(path), arguments.names, arguments.callers, not arguments.no_policy)
