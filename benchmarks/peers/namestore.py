"""namestore with three nodes, called through its clients, unary gRPC and HTTP."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from secrets import token_hex
from typing import Any
from urllib.parse import quote

import namestore
from benchmarks.names import NAMESPACE, POLICY
from benchmarks.peers import plain
from benchmarks.peers.interface import (
    BASIC_KINDS,
    LIFECYCLE_KINDS,
    OWNER,
    PLAIN_KINDS,
    SIGN_UP_KINDS,
    Address,
    BenchmarkError,
    Facts,
    Needs,
)
from benchmarks.processes import as_user, family
from namestore import aio
from namestore.api.methods import REGISTER
from namestore.client.credentials import Credentials
from namestore.errors import NameNotFound, NameTaken
from namestore.localcluster import LocalCluster
from namestore.localcluster._process import SERVER_COMMAND
from namestore.v1.registry_pb2 import RegisterRequest, RegisterResponse

_CALL_SECONDS = 30.0
_LONG_SECONDS = 1800.0
# The fields of `Credentials` that the benchmark uses.
_FILES = ("ca", "token_file")
_RESERVATION_SECONDS = 600.0
_DATABASE = "benchmark"
_BODY = json.dumps({"owner": OWNER}).encode()


async def _register_by_grpc(channel: plain.Channel, name: str) -> bool:
    request = RegisterRequest(name=name, owner=OWNER)
    return bool((await channel.call(REGISTER.path, request, RegisterResponse)).registered)


async def _register_by_http(http: plain.Http, name: str) -> bool:
    status, _ = await http(f"PUT /v1/names/{quote(name, safe=':')}", _BODY)
    return status == HTTPStatus.CREATED


async def _sign_up_by_http(http: plain.Http, name: str) -> bool:
    account = token_hex(16)
    claim = {"database": _DATABASE, "owner": account, "names": [name]}
    _, body = await http(f"PUT /v1/claims/{account}", json.dumps(claim).encode())
    if not json.loads(body).get("claimed"):
        return False
    settle = {"database": _DATABASE, "committed": [account]}
    _, body = await http("POST /v1/claims:settle", json.dumps(settle).encode())
    return bool(json.loads(body).get("settled") == [account])


def _arguments(address: Address) -> dict[str, Any]:
    """Returns the arguments of either client."""
    files = {option: Path(path) for option in _FILES for path in address.get(option, ())}
    credentials = Credentials(**files).arguments()
    return {"endpoints": address["endpoints"], "timeout": _CALL_SECONDS, **credentials}


class NamestoreWorker:
    """A worker process with the blocking client, as under Django."""

    def __init__(self, address: Address) -> None:
        self._store = namestore.NameStore(**_arguments(address))

    def register(self, name: str) -> bool:
        return bool(self._store.register(name, OWNER))

    def sign_up(self, name: str) -> bool:
        account = token_hex(16)  # also the id of its claim
        try:
            self._store.claims.claim(account, _DATABASE, account, names=[name])
        except NameTaken:
            return False
        self._store.claims.settle(_DATABASE, committed=[account])
        return True

    def is_taken(self, name: str) -> bool:
        return not self._store.check(name)

    def close(self) -> None:
        self._store.close()


class NamestoreClient:
    """All callers of one process share one `NameStore`, as its documentation asks."""

    def __init__(self, address: Address) -> None:
        self._store = aio.NameStore(**_arguments(address))

    async def register(self, name: str) -> bool:
        return bool(await self._store.register(name, OWNER))

    async def register_each(self, names: Sequence[str]) -> int:
        return sum(map(bool, await self._store.register_many(names, OWNER)))

    async def register_all(self, names: Sequence[str]) -> bool:
        return all(await self._store.register_many(names, OWNER, all_or_nothing=True))

    async def sign_up(self, name: str) -> bool:
        account = token_hex(16)
        try:
            await self._store.claims.claim(account, _DATABASE, account, names=[name])
        except NameTaken:
            return False
        await self._store.claims.settle(_DATABASE, committed=[account])
        return True

    async def reserve(self, name: str) -> bool:
        if not await self._store.register(name, OWNER, ttl=_RESERVATION_SECONDS):
            return False
        return (await self._store.confirm(name, OWNER)).expire_time is None

    async def release(self, name: str) -> bool:
        try:
            await self._store.release(name, OWNER)
        except NameNotFound:
            return False
        return True

    async def lookup(self, name: str) -> bool:
        return await self._store.lookup(name) is not None

    async def close(self) -> None:
        await self._store.close()


class Namestore:
    """A new local cluster.

    Attributes:
        has_policy: Whether the namespace has the recommended policy for usernames.
        has_tls: Whether nodes and callers use TLS, and callers use a token.
    """

    name = "namestore"
    has_policy = True
    has_tls = False
    kinds = BASIC_KINDS | LIFECYCLE_KINDS | SIGN_UP_KINDS | PLAIN_KINDS
    needs = Needs({}, {})
    facts = Facts(
        title="namestore, 3 nodes, with the username policy",
        durable="after a majority's sync (there is no other mode)",
        client="workers: a blocking NameStore each; others: one namestore.aio.NameStore for all",
        batch="register_many; all or nothing: all_or_nothing=True",
        lookup="linearizable lookup (stale=False)",
    )

    def __init__(self) -> None:
        self._cluster: LocalCluster | None = None
        # As etcd's and for its reasons: [1, 2) seconds, and heartbeats each 100 ms.
        self._election_ms = 1000

    def version(self) -> str:
        return namestore.__version__

    def set_election_timeout(self, least_ms: int) -> None:
        self._election_ms = least_ms

    def engine(self) -> dict[str, Any]:
        """Returns the arguments of `LocalCluster.create` that configure the engine."""
        raft = {
            "heartbeat_ms": 100,
            "election_timeout_ms_min": self._election_ms,
            "election_timeout_ms_max": 2 * self._election_ms,
        }
        return {"settings": {"raft": raft}}

    def start(self, directory: Path) -> None:
        self._cluster = LocalCluster.create(
            directory / "c",
            nodes=3,
            base_port=0,
            tls=self.has_tls,
            command=[*as_user(None), *SERVER_COMMAND],  # ends when we are killed
            **self.engine(),
        )
        self._cluster.start()
        self._cluster.wait_until_serving(timeout=60.0)
        if self.has_policy:
            with self._cluster.connect() as store:
                if not store.put_namespace(NAMESPACE, POLICY):
                    raise BenchmarkError("the policy was refused")

    def stop(self) -> None:
        if self._cluster is not None:
            self._cluster.end(timeout=30.0)

    def address(self) -> Address:
        cluster = self._running()
        leader = self.leader()
        others = [node for node in cluster.node_ids if node != leader]
        nodes = (leader, *others)
        files = {name: getattr(cluster.credentials, name, None) for name in _FILES}
        return {
            "endpoints": [cluster.endpoint(node) for node in nodes],
            "http": [str(cluster.config.node(node).http) for node in nodes],
            **{name: [str(path)] for name, path in files.items() if path is not None},
        }

    def pids(self) -> dict[str, list[int]]:
        cluster = self._running()
        roots = {node: cluster.process(node).pid for node in cluster.node_ids}
        return {node: list(family(pid)) for node, pid in roots.items() if pid is not None}

    def data(self) -> dict[str, Path]:
        cluster = self._running()
        return {node: cluster.config.node(node).data_dir for node in cluster.node_ids}

    @staticmethod
    async def connect(address: Address, callers: int) -> NamestoreClient:
        return NamestoreClient(address)

    @staticmethod
    async def connect_plain(address: Address, callers: int, kind: str) -> plain.PlainClient:
        if kind == "grpc":
            return await plain.connect_grpc(address["endpoints"], callers, _register_by_grpc)
        flow = _register_by_http if kind == "http" else _sign_up_by_http
        return await plain.connect_http(address["http"], callers, flow)

    @staticmethod
    def connect_worker(address: Address) -> NamestoreWorker:
        return NamestoreWorker(address)

    @staticmethod
    async def connect_persistent(address: Address) -> NamestoreClient:
        """The ordinary client already retries at other nodes."""
        return NamestoreClient(address)

    def leader(self) -> str:
        return self._running().wait_for_leader()

    def kill(self, server: str) -> None:
        self._running().kill(server)

    def restart(self, server: str) -> None:
        self._running().start(server)
        self._running().wait_until_serving(server, timeout=_LONG_SECONDS)

    def _running(self) -> LocalCluster:
        if self._cluster is None:
            raise BenchmarkError("namestore was not started")
        return self._cluster


class NoPolicyNamestore(Namestore):
    """A local cluster without a policy, which compares names exactly, as the other systems do."""

    name = "namestore-no-policy"
    has_policy = False
    facts = replace(Namestore.facts, title="namestore, 3 nodes, without a policy")


class TlsNamestore(Namestore):
    """A local cluster with TLS and tokens."""

    name = "namestore-tls"
    has_tls = True
    kinds = BASIC_KINDS | LIFECYCLE_KINDS | SIGN_UP_KINDS
    needs = Needs({}, {"cryptography": "cryptography"})
    facts = replace(Namestore.facts, title="namestore, 3 nodes, with the policy, TLS and tokens")
