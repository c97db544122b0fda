"""Compares sign-ups with and without namestore, in rounds that alternate, and prints a table."""

from __future__ import annotations

import argparse
import multiprocessing
import statistics
from collections.abc import Callable, Sequence
from itertools import product
from pathlib import Path
from typing import Any

from benchmarks.samples import percentile

DISK = Path("/var/tmp")  # noqa: S108 - on a disk, unlike /tmp on many systems; mkdtemp inside
WITH_NAMESTORE = "namestore"

# Signs users up in one variant for some seconds. Returns the duration of each sign-up in seconds.
SignUps = Callable[[str, float], list[float]]


def options(docstring: str, arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=docstring.split(":")[0])
    parser.add_argument("--rounds", type=int, default=3, help="of each variant [3]")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each round [2]")
    parser.add_argument("--workers", type=int, nargs="+", default=[1, 4], help="processes [1 4]")
    return parser.parse_args(arguments)


def compare(
    given: argparse.Namespace,
    plain: str,
    sign_up_for: SignUps,
    set_up: Callable[..., None],
    addresses: Sequence[object],
) -> int:
    """Prints the table. Returns the number of sign-ups with namestore.

    `plain` is the variant without namestore. Each worker process first calls `set_up(*addresses)`.
    """
    print("| workers | uniqueness | sign-ups per second | median ms | 99th percentile ms |")
    print("|---:|---|---:|---:|---:|")
    count = 0
    for workers in given.workers:
        with multiprocessing.get_context("spawn").Pool(workers, set_up, addresses) as pool:
            count += _measure(pool, workers, given, plain, sign_up_for)
            pool.close()
            pool.join()  # a worker that ends normally settles its last sign-ups
    return count


def _measure(
    pool: Any, workers: int, given: argparse.Namespace, plain: str, sign_up_for: SignUps
) -> int:
    rates: dict[str, list[float]] = {plain: [], WITH_NAMESTORE: []}
    durations: dict[str, list[float]] = {plain: [], WITH_NAMESTORE: []}
    count = 0
    for number, variant in product(range(given.rounds + 1), rates):
        is_warm_up = number == 0
        seconds = min(given.seconds, 1.0) if is_warm_up else given.seconds
        found = pool.starmap(sign_up_for, [(variant, seconds)] * workers, chunksize=1)
        count += sum(map(len, found)) if variant == WITH_NAMESTORE else 0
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
