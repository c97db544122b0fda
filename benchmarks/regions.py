"""Measures calls across three simulated regions, beside etcd and the floor that distance sets.

    python -m benchmarks.regions [--calls 15] [--parts calls,faults,spread,snapshot] [--no-etcd]

Each region has one node, and the leader is in the first. It takes about three minutes, and prints
tables in Markdown. The links and the clients share this process; the machine should be idle.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import re
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from statistics import median
from typing import Protocol

from benchmarks import interruption, machine
from benchmarks.names import NAMESPACE, POLICY, seen_name
from benchmarks.peers.catalogue import missing
from benchmarks.peers.etcd_regions import RegionalEtcd
from benchmarks.peers.interface import BenchmarkError
from namestore import NewName
from namestore.aio import NameStore
from namestore.localcluster import LocalCluster
from namestore.localcluster._files import Settings
from namestore.localcluster._regions import THREE_CONTINENTS, RegionLink, RegionNetwork, Regions

REGIONS = HOME, NEAR, FAR = "us", "eu", "ap"
_PARTS = ("calls", "faults", "spread", "snapshot")
_CROWD, _CLIENTS = 64, 300
_LINK_BYTES_PER_S, _SNAPSHOT_NAMES = 100e6 / 8, 30_000
_FAULT_SECONDS = 12.0  # longer than the interval between a client's probes

_names = map(seen_name, itertools.count())
# Milliseconds by row and region.
Times = dict[str, dict[str, float]]


class Client(Protocol):
    """A client of namestore or etcd in one region."""

    async def register(self, name: str) -> bool: ...
    async def lookup(self, name: str, *, stale: bool) -> bool: ...
    def changes(self) -> AsyncIterator[str]: ...
    async def close(self) -> None: ...


class _Namestore:
    def __init__(self, regions: Regions, region: str) -> None:
        self._names = NameStore(regions.endpoints(region))

    async def register(self, name: str) -> bool:
        return bool(await self._names.register(name))

    async def lookup(self, name: str, *, stale: bool) -> bool:
        return await self._names.contains(name, stale=stale)

    async def changes(self) -> AsyncIterator[str]:
        async with self._names.watch() as feed:
            async for event in feed:
                if event.record is not None:
                    yield event.record.display_name

    async def close(self) -> None:
        await self._names.close()


# -- calls -----------------------------------------------------------------------------------------


def _round_trip_ms(one: str, other: str) -> float:
    return 1000 * THREE_CONTINENTS.get((one, other), THREE_CONTINENTS.get((other, one), 0.0))


def floors() -> Times:
    """Returns the time that distance alone takes for each row."""
    majority = _round_trip_ms(HOME, NEAR)
    leader = {region: _round_trip_ms(HOME, region) for region in REGIONS}
    write = {region: ms + majority for region, ms in leader.items()}
    read = {region: ms or majority for region, ms in leader.items()}
    local, one_way = dict.fromkeys(REGIONS, 0.0), {each: ms / 2 for each, ms in leader.items()}
    return {
        "register": write,
        "refusal": write,
        "look-up": read,
        f"look-up, {_CROWD} callers": read,
        "stale look-up": local,
        "stale look-up of an own write": local,
        "first stale look-up of a client": local,
        "delay of a feed": one_way,
        "delay of a feed, longest": one_way,
    }


async def _times(
    call: Callable[[], Awaitable[bool]], count: int, right: bool = True
) -> list[float]:
    """Returns the milliseconds of several calls in a row, and checks their answers."""
    times = []
    for _ in range(count):
        began = time.monotonic()
        if await call() is not right:
            raise BenchmarkError(f"a wrong answer to {call}")
        times.append((time.monotonic() - began) * 1000)
    return times


async def measure_calls(connect: Callable[[str], Client], calls: int) -> Times:
    """Returns the median of each row. Raises `BenchmarkError` if a client misses its own write."""
    rows: Times = {row: {} for row in floors()}
    for region in REGIONS:
        async with AsyncExitStack() as stack:
            client, writer = connect(region), connect(HOME)
            stack.push_async_callback(client.close)
            stack.push_async_callback(writer.close)
            times = await _in_region(client, partial(connect, region), calls)
            delays = await _feed_delays(client, writer, calls)
        for row, values in zip(rows, [*times, delays, [max(delays)]], strict=True):
            rows[row][region] = median(values)
    return rows


async def _in_region(
    client: Client, connect: Callable[[], Client], calls: int
) -> list[list[float]]:
    """Returns the times for the rows before the feeds."""
    name = next(_names)
    await client.register(name)
    await asyncio.sleep(1.0)  # the client has met all nodes by then
    granted, own = [], []
    for name in itertools.islice(_names, calls):
        granted += await _times(partial(client.register, name), 1)
        own += await _times(partial(client.lookup, name, stale=True), 1)
    look_up = partial(client.lookup, name, stale=False)

    async def one_of_many(place: int) -> list[float]:
        await asyncio.sleep(0.25 * place / _CROWD)  # or they would all arrive together
        return await _times(look_up, max(1, calls // 4))

    async def first_call() -> list[float]:
        new = connect()
        try:
            return await _times(partial(new.lookup, name, stale=True), 1)
        finally:
            await new.close()

    return [
        granted,
        await _times(partial(client.register, name), calls, right=False),
        await _times(look_up, calls),
        [ms for each in await asyncio.gather(*map(one_of_many, range(_CROWD))) for ms in each],
        await _times(partial(client.lookup, name, stale=True), calls),
        own,
        [ms for _ in range(calls) for ms in await first_call()],
    ]


async def _feed_delays(client: Client, writer: Client, calls: int) -> list[float]:
    """Returns the time from the answer to a writer beside the leader until the client's event."""
    arrived: dict[str, float] = {}

    async def follow() -> None:
        async for name in client.changes():
            arrived[name] = time.monotonic()

    following, answered = asyncio.create_task(follow()), {}
    await asyncio.sleep(1.0)
    for name in itertools.islice(_names, calls):
        await writer.register(name)
        answered[name] = time.monotonic()
        await asyncio.sleep(0.03)  # so that the next write does not carry the news
    await asyncio.sleep(1.0)
    following.cancel()
    with suppress(asyncio.CancelledError):
        await following
    if lost := answered.keys() - arrived.keys():
        raise BenchmarkError(f"a feed has not delivered {len(lost)} changes within a second")
    return [max(0.0, arrived[name] - at) * 1000 for name, at in answered.items()]


# -- faults, clients and snapshots -----------------------------------------------------------------


async def only_a_follower(cluster: LocalCluster, regions: Regions) -> str:
    """Cuts a client off from the two other regions, while its node still reaches them."""
    links = {
        node.grpc: RegionLink(regions.link(FAR, node.region).round_trip)
        for node in cluster.config.nodes
    }
    async with NameStore([regions.proxy(*each) for each in links.items()]) as names:
        await names.cluster.scores()
        for link in links.values():
            link.is_cut = link.round_trip > 0
        began = time.monotonic()
        await names.register(next(_names))
        return f"{time.monotonic() - began:.2f} s"


async def silent_leader(regions: Regions) -> list[str]:
    """Cuts off the leader's region. Returns the longest write and the longest stale read."""
    name, end = next(_names), time.monotonic() + 1.0 + _FAULT_SECONDS

    async def longest(region: str, call: Callable[[NameStore], Awaitable[object]]) -> float:
        seconds = 0.0
        async with NameStore(regions.endpoints(region), timeout=_FAULT_SECONDS) as names:
            while (began := time.monotonic()) < end:
                await call(names)
                seconds = max(seconds, time.monotonic() - began)
                await asyncio.sleep(0.02)
        return seconds

    asyncio.get_running_loop().call_later(1.0, regions.cut_off, HOME)
    try:
        write, *reads = await asyncio.gather(
            longest(NEAR, lambda names: names.register(next(_names))),
            *(longest(each, lambda names: names.lookup(name, stale=True)) for each in (NEAR, FAR)),
        )
    finally:
        regions.heal()
    return [f"{write:.2f} s", f"{max(reads) * 1000:.0f} ms"]


async def spread(cluster: LocalCluster) -> str:
    """Returns each node's share of the clients, by the calls that the nodes have counted."""
    for _ in range(_CLIENTS):
        async with NameStore(cluster.endpoints) as names:
            await names.cluster.scores()
            await names.history(seen_name(0), stale=True)
    counts = Counter[str]()
    for node_id in cluster.node_ids:
        text = await asyncio.to_thread(_metrics, cluster, node_id)
        counted = re.findall(r'^namestore_calls_total{.*"History".*} (\S+)$', text, re.MULTILINE)
        counts[node_id] = int(sum(map(float, counted)))
    return " / ".join(f"{count / counts.total():.0%}" for count in counts.values())


def _metrics(cluster: LocalCluster, node_id: str) -> str:
    with urllib.request.urlopen(f"{cluster.http_url(node_id)}/metrics") as answer:  # noqa: S310
        return str(answer.read().decode())


def snapshot(cluster: LocalCluster, regions: Regions, round_trip_s: float) -> str:
    """Returns the rate at which the most distant node fetches a snapshot, with its start."""
    leader, _, behind = cluster.node_ids
    cluster.kill(behind)
    with cluster.connect(leader, timeout=60) as names:
        # Random payloads do not compress. Many small entries make the leader drop the large ones.
        while cluster.statuses()[leader].name_count < _SNAPSHOT_NAMES:
            batch = itertools.islice(_names, 5000)
            names.register_many([NewName(name, payload=os.urandom(1000)) for name in batch])
        for name in itertools.islice(_names, 100):
            names.register(name)
    link = regions.link(HOME, FAR)
    link.round_trip, link.bytes_per_s = round_trip_s, _LINK_BYTES_PER_S
    incoming = cluster.config.node(behind).data_dir / "incoming" / "files"
    cluster.start(behind)
    deadline = time.monotonic() + 120
    while not incoming.exists():
        if time.monotonic() > deadline:
            raise BenchmarkError(f"{behind} fetches no snapshot")
        time.sleep(0.01)
    began = grown_at = time.monotonic()
    size = 0
    with suppress(FileNotFoundError):  # the node has installed the files
        while time.monotonic() < deadline:
            if (now_size := sum(file.stat().st_size for file in incoming.iterdir())) > size:
                size, grown_at = now_size, time.monotonic()
            time.sleep(0.02)
    cluster.wait_until_serving(timeout=60)
    return f"{size / 1e6 / (grown_at - began):.1f} MB/s ({size / 1e6:.0f} MB)"


# -- the run ---------------------------------------------------------------------------------------


@contextmanager
def regional_cluster(
    path: Path, *, is_local: bool = False, settings: Settings | None = None
) -> Iterator[tuple[LocalCluster, Regions]]:
    """Provides a cluster with the recommended policy, whose first node leads."""
    cluster = LocalCluster.create(path, regions=REGIONS, base_port=0, settings=settings)
    round_trips = dict.fromkeys(THREE_CONTINENTS, 0.0) if is_local else THREE_CONTINENTS
    with Regions(cluster, round_trips) as regions, cluster:
        cluster.bring_up()
        with cluster.connect() as names:
            names.cluster.transfer_leadership(cluster.node_ids[0])
            names.put_namespace(NAMESPACE, POLICY)
        cluster.wait_until_serving()
        yield cluster, regions


def _row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def _print_calls(columns: dict[str, Times]) -> None:
    _row(f"median in ms, from {' / '.join(REGIONS)}", *columns)
    print("|---" * (len(columns) + 1) + "|")
    for row in floors():
        _row(row, *(" / ".join(f"{ms:.0f}" for ms in c[row].values()) for c in columns.values()))
    print()


def measure(path: Path, parts: Sequence[str], calls: int, with_etcd: bool) -> None:
    """Measures the parts, and prints their tables."""
    if "calls" in parts:
        columns = {"floor": floors()}
        with regional_cluster(path / "calls") as (_, regions):
            columns["namestore"] = asyncio.run(measure_calls(partial(_Namestore, regions), calls))
        if with_etcd:
            with RegionNetwork() as network, RegionalEtcd(network).running(path / "etcd") as etcd:
                columns[f"etcd {etcd.version()}"] = asyncio.run(measure_calls(etcd.client, calls))
        _print_calls(columns)
    _row("situation", "namestore")
    print("|---|---|")
    if "faults" in parts:
        with regional_cluster(path / "faults") as (cluster, regions):
            took = asyncio.run(only_a_follower(cluster, regions))
            _row(f"a client in {FAR} reaches only its own node: its next write", took)
            write, read = asyncio.run(silent_leader(regions))
            _row(f"the leader's region falls silent: the longest write in {NEAR}", write)
            _row("the longest stale look-up elsewhere meanwhile", read)
    if "spread" in parts:
        with regional_cluster(path / "spread", is_local=True) as (cluster, _):
            _row(f"{_CLIENTS} clients of three equal nodes read at", asyncio.run(spread(cluster)))
    if "snapshot" in parts:
        short_log = {"raft": {"snapshot_entries": 20}}
        for ms in (220, 320):
            with regional_cluster(path / str(ms), is_local=True, settings=short_log) as (
                cluster,
                regions,
            ):
                rate = snapshot(cluster, regions, ms / 1000)
                _row(f"a snapshot at 100 Mbit/s (12.5 MB/s), round trip {ms} ms", rate)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.regions", description=(__doc__ or "").partition("\n")[0]
    )
    parser.add_argument("--calls", type=int, default=15, help="for each median [15]")
    parser.add_argument("--parts", default=",".join(_PARTS), help="[%(default)s]")
    parser.add_argument("--no-etcd", action="store_true", help="measure only namestore")
    parser.add_argument("--directory", type=Path, default=Path("/var/tmp"), help="[%(default)s]")  # noqa: S108
    options = parser.parse_args()
    parts = options.parts.split(",")
    if options.calls < 1 or set(parts) - set(_PARTS):
        parser.error(f"give at least 1 call, and parts of {', '.join(_PARTS)}")
    if not options.no_etcd and "calls" in parts and (steps := missing(RegionalEtcd.needs)):
        parser.error(f"etcd is missing: {'; '.join(steps)}; or give --no-etcd")
    if busy := machine.busy():
        print(busy, file=sys.stderr)
    sys.setswitchinterval(0.0005)  # the thread of the links must not wait for the clients
    with interruption.heeded(), tempfile.TemporaryDirectory(dir=options.directory) as directory:
        try:
            measure(Path(directory), parts, options.calls, not options.no_etcd)
        except BenchmarkError as error:
            print(f"error: {error}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
