"""etcd with one node in each simulated region, for `benchmarks.regions`."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Self

import grpc

from benchmarks.peers import etcd_client
from benchmarks.peers.etcd import SERVERS, Etcd
from benchmarks.peers.etcd_client import Api, key_of, pb
from namestore.localcluster._regions import RegionLink, RegionNetwork


class RegionalEtcd(Etcd):
    """A cluster whose nodes reach each other through proxies. The first region's node leads."""

    def __init__(self, network: RegionNetwork) -> None:
        super().__init__()
        self._network = network
        self._region_of = dict(zip(SERVERS, network.regions, strict=True))
        self._advertised: dict[str, str] = {}

    @contextmanager
    def running(self, directory: Path) -> Iterator[Self]:
        directory.mkdir()
        try:
            self.start(directory)
            with grpc.insecure_channel(self.endpoint(SERVERS[0])) as channel:
                first = Api(channel).status(pb.StatusRequest()).header.member_id
            with grpc.insecure_channel(self.endpoint(self.leader())) as channel:
                Api(channel).move_leader(pb.MoveLeaderRequest(target_id=first))
            yield self
        finally:
            self.stop()

    def client(self, region: str) -> RegionalClient:
        """Returns a client of the region's own node, which is the quickest for every call."""
        server = next(each for each in SERVERS if self._region_of[each] == region)
        link = self._network.link(region, region)
        return RegionalClient(self._network.proxy(self.endpoint(server), link))

    def advertised_url(self, server: str) -> str:
        if server not in self._advertised:
            target = self.peer_url(server).removeprefix("http://")
            proxy = self._network.proxy(target, partial(self._link_to, server))
            self._advertised[server] = f"http://{proxy}"
        return self._advertised[server]

    def _link_to(self, server: str, first_bytes: bytes) -> RegionLink:
        """Finds the caller by a header. Only requests without Raft messages lack it."""
        found = re.search(rb"(?i)X-PeerURLs: (\S+)", first_bytes)
        url = found[1].decode() if found else ""
        caller = next((each for each, its in self._advertised.items() if its == url), server)
        return self._network.link(self._region_of[caller], self._region_of[server])


class RegionalClient:
    """See `benchmarks.regions.Client`."""

    def __init__(self, endpoint: str) -> None:
        self._channel = grpc.aio.insecure_channel(endpoint)
        self._api = Api(self._channel)

    async def register(self, name: str) -> bool:
        return bool((await self._api.txn(etcd_client.take([name]))).succeeded)

    async def lookup(self, name: str, *, stale: bool) -> bool:
        request = pb.RangeRequest(key=key_of(name), serializable=stale)
        return bool((await self._api.range(request)).kvs)

    async def changes(self) -> AsyncIterator[str]:
        call, prefix = self._api.watch(), key_of("")
        every_name = pb.WatchCreateRequest(key=prefix, range_end=prefix + b"\xff")
        await call.write(pb.WatchRequest(create_request=every_name))
        async for response in call:
            for event in response.events:
                yield event.kv.key.removeprefix(prefix).decode()

    async def close(self) -> None:
        await self._channel.close()
