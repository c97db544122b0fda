"""Checks that a system grants a name once and refuses it afterwards, before it is measured."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing
from typing import Any, cast

from benchmarks.peers.catalogue import PEERS
from benchmarks.peers.interface import (
    LIFECYCLE_KINDS,
    PLAIN_KINDS,
    BenchmarkError,
    BlockingClient,
    BlockingPeer,
    Client,
    LifecycleClient,
    Peer,
    PlainPeer,
    WorkerPeer,
)

_RACERS = 8
_BATCH = 500


class _Awaited:
    """A blocking client, awaited."""

    def __init__(self, client: BlockingClient) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._client, name)
        return lambda *arguments: asyncio.to_thread(method, *arguments)


async def connect(peer: Peer, callers: int) -> Client:
    """A client of either kind, to be awaited."""
    address = await asyncio.to_thread(peer.address)
    kind = PEERS[peer.name]
    if hasattr(kind, "connect_blocking"):
        blocking = cast("type[BlockingPeer]", kind)
        made = await asyncio.to_thread(blocking.connect_blocking, address, callers)
        return cast("Client", _Awaited(made))
    return await kind.connect(address, callers)


async def verify(peer: Peer) -> None:
    """Tries every call on new names, twice, and with several clients at once.

    Raises:
        BenchmarkError: An answer is not what it must be.
    """
    clients = [await connect(peer, _RACERS) for _ in range(2)]
    try:
        await _grants_once(clients)
        await _batches(clients[0])
        if peer.kinds >= LIFECYCLE_KINDS:
            await _lifecycle(cast("LifecycleClient", clients[0]))
        for kind in sorted(peer.kinds & PLAIN_KINDS):
            await _plain(cast("PlainPeer", peer), kind, clients[0])
        if hasattr(peer, "connect_worker"):
            await asyncio.to_thread(_worker, cast("WorkerPeer", peer))
    finally:
        for client in clients:
            await client.close()


async def _grants_once(clients: Sequence[Client]) -> None:
    _same("a free name is found", await clients[0].lookup("user:verify-one"), False)
    answers = await asyncio.gather(
        *(clients[n % len(clients)].register("user:verify-one") for n in range(_RACERS))
    )
    _same("callers that were granted the same name", sum(answers), 1)
    _same("it is granted again", await clients[1].register("user:verify-one"), False)
    for client in clients:
        _same("a taken name is found", await client.lookup("user:verify-one"), True)


async def _batches(client: Client) -> None:
    each = [f"user:verify-each-{n}" for n in range(_BATCH)]
    _same("new names granted of a batch", await client.register_each(each), _BATCH)
    half = each[::2] + [f"{name}-new" for name in each[1::2]]
    _same("granted of a batch half of which is taken", await client.register_each(half), _BATCH / 2)
    together = [f"user:verify-all-{n}" for n in range(_BATCH)]
    _same("all or none, all free", await client.register_all(together), True)
    free = "user:verify-free"
    _same("all or none, one taken", await client.register_all([free, together[0]]), False)
    _same("a name of a refused batch is taken", await client.lookup(free), False)


async def _lifecycle(client: LifecycleClient) -> None:
    for what, take in (("sign-up", client.sign_up), ("reservation", client.reserve)):
        name = f"user:verify-{what}"
        _same(f"a {what} of a free name succeeds", await take(name), True)
        _same(f"a {what} of a taken name succeeds", await take(name), False)
    _same("a held name is released", await client.release(name), True)
    _same("a released name is found", await client.lookup(name), False)
    _same("a free name is released", await client.release(name), False)


def _worker(peer: WorkerPeer) -> None:
    with closing(peer.connect_worker(peer.address())) as worker:
        for what, take in (("sign-up", worker.sign_up), ("registration", worker.register)):
            name = f"user:worker-{what}"
            _same("a worker finds a free name taken", worker.is_taken(name), False)
            _same(f"a worker's {what} of a free name succeeds", take(name), True)
            _same(f"a worker's {what} of a taken name succeeds", take(name), False)
            _same("a worker finds a taken name taken", worker.is_taken(name), True)


async def _plain(peer: PlainPeer, kind: str, reader: Client) -> None:
    name = f"user:verify-{kind}"
    client = await peer.connect_plain(await asyncio.to_thread(peer.address), _RACERS, kind)
    try:
        answers = await asyncio.gather(*(client.register(name) for _ in range(_RACERS)))
    finally:
        await client.close()
    _same(f"callers that were granted the same name by {kind}", sum(answers), 1)
    _same(f"a name that was granted by {kind} is found", await reader.lookup(name), True)


def _same(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise BenchmarkError(f"{what}: {found!r}, not {expected!r}")
