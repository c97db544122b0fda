"""Minimal etcd clients, with etcd's own messages.

Packaged clients wrap the same calls. A name is taken by a transaction that creates a key if it does
not exist. A sign-up continues with one that checks the owner and writes the key again.
"""

from __future__ import annotations

import asyncio
import json
from base64 import b64encode
from collections.abc import Callable, Sequence
from functools import partial
from secrets import token_hex
from typing import Any, cast

import grpc
import grpc.aio

from benchmarks.peers import plain
from benchmarks.peers.interface import OWNER, Address

# Compiled when imported, by grpcio-tools: no generated file to keep up to date.
pb: Any = cast("Callable[[str], Any]", grpc.protos)("benchmarks/peers/etcd.proto")

MESSAGE_BYTES_MAX = 16 * 1024 * 1024
OPTIONS = (
    ("grpc.max_send_message_length", MESSAGE_BYTES_MAX),
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
)
_TXN, _RANGE = "/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Range"
_VALUE = OWNER.encode()
# Of an attempt while the leader may be dead. A server without a leader waits seconds to say so.
_ATTEMPT_SECONDS = 0.25
_PAUSE_SECONDS = 0.01
_LEASE_SECONDS = 600


def key_of(name: str) -> bytes:
    """The key under which etcd keeps a name."""
    return b"names/" + name.encode()


def take(names: Sequence[str], lease: int = 0, owner: bytes = _VALUE) -> Any:
    """The transaction that takes all of these names, or none. With a lease, they expire."""
    keys = [key_of(name) for name in names]
    return pb.TxnRequest(
        compare=[pb.Compare(target=pb.Compare.CREATE, key=k, create_revision=0) for k in keys],
        success=[
            pb.RequestOp(request_put=pb.PutRequest(key=k, value=owner, lease=lease)) for k in keys
        ],
    )


def if_owner(key: bytes, owner: bytes = _VALUE, **operation: Any) -> Any:
    """The transaction that runs an operation if the owner holds the key."""
    is_owner = pb.Compare(target=pb.Compare.VALUE, key=key, value=owner)
    return pb.TxnRequest(compare=[is_owner], success=[pb.RequestOp(**operation)])


def confirm(name: str, owner: bytes = _VALUE) -> Any:
    """The transaction that writes a name of this owner again, without a lease."""
    key = key_of(name)
    return if_owner(key, owner, request_put=pb.PutRequest(key=key, value=owner))


def take_each(names: Sequence[str]) -> Any:
    """The transaction that takes those of these names that are free: one in it for each."""
    return pb.TxnRequest(success=[pb.RequestOp(request_txn=take([name])) for name in names])


async def _succeeds(channel: plain.Channel, transaction: Any) -> bool:
    return bool((await channel.call(_TXN, transaction, pb.TxnResponse)).succeeded)


async def register_by_grpc(channel: plain.Channel, name: str) -> bool:
    """Takes a name."""
    return await _succeeds(channel, take([name]))


async def register_by_http(http: plain.Http, name: str) -> bool:
    """Takes a name through etcd's JSON gateway."""
    return await _put_by_http(http, name, _VALUE, is_new=True)


async def sign_up_by_http(http: plain.Http, name: str) -> bool:
    """Takes a name and confirms it through etcd's JSON gateway."""
    put = partial(_put_by_http, http, name, token_hex(16).encode())
    return await put(is_new=True) and await put(is_new=False)


async def _put_by_http(http: plain.Http, name: str, owner: bytes, *, is_new: bool) -> bool:
    """Sends the transaction of `take` or of `confirm`."""
    key, value = b64encode(key_of(name)).decode(), b64encode(owner).decode()
    condition = {"target": "CREATE", "createRevision": "0"}
    if not is_new:
        condition = {"target": "VALUE", "value": value}
    transaction = {
        "compare": [{"key": key, **condition}],
        "success": [{"requestPut": {"key": key, "value": value}}],
    }
    _, body = await http("POST /v3/kv/txn", json.dumps(transaction).encode())
    return bool(json.loads(body).get("succeeded"))


class Api:
    """The calls of one channel, blocking or asyncio as the channel is."""

    def __init__(self, channel: Any) -> None:
        self.txn = channel.unary_unary(
            _TXN,
            request_serializer=pb.TxnRequest.SerializeToString,
            response_deserializer=pb.TxnResponse.FromString,
        )
        self.range = channel.unary_unary(
            _RANGE,
            request_serializer=pb.RangeRequest.SerializeToString,
            response_deserializer=pb.RangeResponse.FromString,
        )
        self.lease_grant = channel.unary_unary(
            "/etcdserverpb.Lease/LeaseGrant",
            request_serializer=pb.LeaseGrantRequest.SerializeToString,
            response_deserializer=pb.LeaseGrantResponse.FromString,
        )
        self.status = channel.unary_unary(
            "/etcdserverpb.Maintenance/Status",
            request_serializer=pb.StatusRequest.SerializeToString,
            response_deserializer=pb.StatusResponse.FromString,
        )
        self.move_leader = channel.unary_unary(
            "/etcdserverpb.Maintenance/MoveLeader",
            request_serializer=pb.MoveLeaderRequest.SerializeToString,
        )
        self.watch = channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            request_serializer=pb.WatchRequest.SerializeToString,
            response_deserializer=pb.WatchResponse.FromString,
        )


class EtcdClient:
    """Callers of one process share a connection to the leader, and one lease for reservations.

    Both favour etcd: no call is forwarded, and a reservation needs no call to create a lease.
    Single calls use the minimal gRPC client, because grpcio in one process would limit etcd.
    """

    def __init__(self, endpoint: str, singles: plain.Channel) -> None:
        self._channel = grpc.aio.insecure_channel(endpoint, OPTIONS)
        self._api = Api(self._channel)
        self._singles = singles
        self._lease = 0

    @classmethod
    async def connect(cls, address: Address) -> EtcdClient:
        leader = address["endpoints"][0]
        client = cls(leader, await plain.Channel.open(leader))
        await client._channel.channel_ready()
        client._lease = (await client._api.lease_grant(pb.LeaseGrantRequest(ttl=_LEASE_SECONDS))).id
        return client

    async def register(self, name: str) -> bool:
        return await _succeeds(self._singles, take([name]))

    async def register_each(self, names: Sequence[str]) -> int:
        response = await self._api.txn(take_each(names))
        return sum(each.response_txn.succeeded for each in response.responses)

    async def register_all(self, names: Sequence[str]) -> bool:
        return bool((await self._api.txn(take(names))).succeeded)

    async def sign_up(self, name: str) -> bool:
        owner, run = token_hex(16).encode(), partial(_succeeds, self._singles)
        return await run(take([name], owner=owner)) and await run(confirm(name, owner))

    async def reserve(self, name: str) -> bool:
        run = partial(_succeeds, self._singles)
        return await run(take([name], self._lease)) and await run(confirm(name))

    async def release(self, name: str) -> bool:
        key = key_of(name)
        delete = pb.DeleteRangeRequest(key=key)
        return await _succeeds(self._singles, if_owner(key, request_delete_range=delete))

    async def lookup(self, name: str) -> bool:
        request = pb.RangeRequest(key=key_of(name))
        return bool((await self._singles.call(_RANGE, request, pb.RangeResponse)).kvs)

    async def close(self) -> None:
        self._singles.writer.close()
        await self._channel.close()


class EtcdWorker:
    """A worker process with a blocking channel of grpcio to the leader."""

    def __init__(self, address: Address) -> None:
        self._channel = grpc.insecure_channel(address["endpoints"][0], OPTIONS)
        self._api = Api(self._channel)

    def register(self, name: str) -> bool:
        return bool(self._api.txn(take([name])).succeeded)

    def sign_up(self, name: str) -> bool:
        owner, run = token_hex(16).encode(), self._api.txn
        return bool(
            run(take([name], owner=owner)).succeeded and run(confirm(name, owner)).succeeded
        )

    def is_taken(self, name: str) -> bool:
        return bool(self._api.range(pb.RangeRequest(key=key_of(name))).kvs)

    def close(self) -> None:
        self._channel.close()


class PersistentEtcdClient:
    """Tries one server after the other until one answers: for measuring outages.

    A transaction that was tried twice may find that its first attempt took the name: its answer
    says that there is service, not who was granted the name.
    """

    def __init__(self, address: Address) -> None:
        # A channel that lost its server comes back soon, not after grpc's two minutes at most.
        options = (*OPTIONS, ("grpc.max_reconnect_backoff_ms", 500))
        self._channels = [
            grpc.aio.insecure_channel(endpoint, options) for endpoint in address["endpoints"]
        ]
        self._apis = [Api(channel) for channel in self._channels]
        self._best = 0

    async def register(self, name: str) -> bool:
        request = take([name])
        while True:
            tried = self._best
            try:
                response = await self._apis[tried].txn(request, timeout=_ATTEMPT_SECONDS)
            except grpc.aio.AioRpcError:
                if self._best == tried:
                    self._best = (tried + 1) % len(self._apis)
                await asyncio.sleep(_PAUSE_SECONDS)
                continue
            return bool(response.succeeded)

    async def close(self) -> None:
        for channel in self._channels:
            await channel.close()
