"""Compares the cost of erasing one owner with that of erasing 100 owners in one call.

    python -m benchmarks.erasure [--names 300000] [--postgres] [--directory DIR]

A third of the names each are usernames, addresses and posts, and each post has its own owner. The
names are released before their owners are erased, as the guide says. Costs are the processor time
of the node and of its database, which needs Linux.

On a site, most events have a row of the feed to themselves. An import packs 256 events into one
row, and would make the search several times as fast. So the node that imports the names packs none.
"""

import argparse
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from hashlib import blake2b
from pathlib import Path
from uuid import UUID

import psycopg

from benchmarks import program
from benchmarks.processes import BenchmarkError, as_user
from benchmarks.systems.postgres import running_postgres
from namestore import PRESETS, NameStore
from namestore.localcluster import LocalCluster
from namestore.localcluster._cluster import SERVER_COMMAND

MANY = 100
_ROUNDS = 3
_TIMEOUT_S = 3600
UNPACKING_SERVER = """
import sys
from namestore.server.core import transaction
from namestore.server.main import main
transaction.CHUNK_EVENTS_MAX = 1
sys.exit(main())
"""
_OTHER_SESSIONS = """
    SELECT pid FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()
"""


def _owner(kind: str, number: int) -> str:
    return str(UUID(bytes=blake2b(f"{kind} {number}".encode(), digest_size=16).digest()))


def _account(number: int) -> list[tuple[str, str]]:
    owner = _owner("account", number)
    return [(f"user:person{number}x", owner), (f"email:person{number}@example.org", owner)]


def _post(number: int) -> tuple[str, str]:
    return f"post:story-{number}", _owner("post", number)


def fill(names: NameStore, accounts: int) -> None:
    """Registers two names for each account, and as many posts as accounts."""
    for namespace, preset in (("user", "username"), ("email", "email"), ("post", "slug")):
        names.put_namespace(namespace, PRESETS[preset])
    wanted = [name for number in range(accounts) for name in (*_account(number), _post(number))]
    if not all(names.register_many(wanted, timeout=_TIMEOUT_S)):
        raise BenchmarkError("a name was refused")


def delete_person(names: NameStore, number: int, posts: int, accounts: int) -> list[str]:
    """Releases the names of an account and of its posts, and returns their owners.

    The posts are spread evenly over the registry's past.
    """
    owned = [*_account(number), *map(_post, range(number, accounts, accounts // MANY)[:posts])]
    for name, owner in owned:
        names.release(name, owner)
    return list(dict.fromkeys(owner for _, owner in owned))


def _processor_s(pids: Sequence[int]) -> dict[int, float]:
    """Returns the processor time of each living process. See clock_getcpuclockid(3)."""
    seconds = {}
    for pid in pids:
        with suppress(OSError):
            seconds[pid] = time.clock_gettime((~pid << 3) | 2)
    return seconds


def cost_s(names: NameStore, owners: Sequence[str], pids: Callable[[], Sequence[int]]) -> float:
    """Erases owners, and returns how much processor time the processes have used for that."""
    before = _processor_s(pids())
    result = names.erase(*owners, timeout=_TIMEOUT_S)
    after = _processor_s(pids())
    if not result or result.owners_not_found:
        raise BenchmarkError(f"the erasure has failed: {result}")
    return sum(seconds - before.get(pid, 0.0) for pid, seconds in after.items())


def server_pids(cluster: LocalCluster, url: str) -> list[int]:
    """Returns the pid of the node, and those of its sessions if it uses a database."""
    pids = [cluster.process("n1").pid or 0]
    if url:
        with psycopg.connect(url) as connection:
            pids += (pid for (pid,) in connection.execute(_OTHER_SESSIONS))
    return pids


def measure(folder: Path, count: int, uses_postgres: bool) -> None:
    """Prints the table."""
    accounts = count // 3
    with ExitStack() as stack:
        url = ""
        if uses_postgres:
            url = stack.enter_context(running_postgres(folder / "postgres", has_standby=False))
        # With `as_user`, a node ends if this process is killed.
        importing = [*as_user(None), sys.executable, "-c", UNPACKING_SERVER]
        with LocalCluster.create(
            folder / "cluster", nodes=1, base_port=0, postgres=url, command=importing
        ) as cluster:
            cluster.bring_up()
            with cluster.connect(timeout=_TIMEOUT_S) as names:
                fill(names, accounts)
            cluster.stop("n1")
        command = [*as_user(None), *SERVER_COMMAND]
        cluster = stack.enter_context(LocalCluster(folder / "cluster", command=command))
        cluster.bring_up()
        names = stack.enter_context(cluster.connect(timeout=_TIMEOUT_S))
        if not uses_postgres:  # otherwise the first erasure would start a purge beside the others
            names.erase("nobody", if_exists=True, purge=True)
        pids = partial(server_pids, cluster, url)
        costs: dict[int, list[float]] = {1: [], MANY: []}
        for number, owner_count in enumerate([*costs] * _ROUNDS):
            owners = delete_person(names, number, owner_count - 1, accounts)
            costs[owner_count].append(cost_s(names, owners, pids))
    one, many = map(statistics.median, costs.values())
    engine = "PostgreSQL" if uses_postgres else "Raft"
    print(f"| engine | names | 1 owner, processor seconds | {MANY} owners | ratio |")
    print("|---|---|---|---|---|")
    print(f"| {engine} | {3 * accounts:,} | {one:.2f} | {many:.2f} | {many / one:.1f} |")


def main() -> int:
    """Reads the options and measures. Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--names", type=int, default=300_000, help="default: %(default)s")
    parser.add_argument("--postgres", action="store_true", help="use that engine instead of Raft")
    program.add_directory_option(parser)
    options = parser.parse_args()
    if options.names < (least := 3 * MANY * 2 * _ROUNDS):
        parser.error(f"--names must be at least {least}")
    run = partial(measure, count=options.names, uses_postgres=options.postgres)
    return program.run(options.directory, run)


if __name__ == "__main__":
    sys.exit(main())
