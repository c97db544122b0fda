"""etcd with three nodes, called over gRPC and HTTP."""

from __future__ import annotations

import os
import time
from pathlib import Path

import grpc

from benchmarks.peers import etcd_client, plain
from benchmarks.peers.etcd_client import EtcdClient, EtcdWorker, PersistentEtcdClient
from benchmarks.peers.interface import (
    BASIC_KINDS,
    LIFECYCLE_KINDS,
    PLAIN_KINDS,
    SIGN_UP_KINDS,
    Address,
    BenchmarkError,
    Facts,
    Needs,
)
from benchmarks.processes import Servers, find_program, run
from namestore.localcluster._process import HOST, free_ports

SERVERS = ("e1", "e2", "e3")
_QUOTA_BYTES = 16 * 1024**3  # the default of 2 GiB would end a run of millions of names
_DOWNLOADED = Path(__file__).resolve().parents[2] / "build" / "etcd"  # by tools/get_etcd.sh
_VERSION_MIN = (3, 5)  # 3.4 is no longer maintained


def _program() -> str:
    return str(_DOWNLOADED) if _DOWNLOADED.exists() else "etcd"


def _version() -> str:
    return run([_program(), "--version"]).splitlines()[0].removeprefix("etcd Version: ")


def _check_version() -> str:
    if find_program(_program()) and tuple(map(int, _version().split(".")[:2])) >= _VERSION_MIN:
        return ""
    return "put etcd 3.5 or newer on the PATH; on Debian 12 or 13, run tools/get_etcd.sh"


class Etcd:
    """A cluster of its own."""

    name = "etcd"
    needs = Needs({}, {"grpc_tools": "grpcio-tools"}, _check_version)
    kinds = BASIC_KINDS | LIFECYCLE_KINDS | SIGN_UP_KINDS | PLAIN_KINDS
    facts = Facts(
        title="etcd, 3 nodes",
        durable="after a majority's fsync (etcd's default; unsafe-no-fsync is off)",
        client="workers and batches: grpcio; others: a minimal gRPC client; all at the leader",
        batch="a Txn with one nested Txn per name; all or nothing: one Txn",
        lookup="linearizable Range (serializable=false)",
    )

    def __init__(self) -> None:
        self._servers: Servers | None = None
        self._directory = Path()
        self._client_ports: dict[str, int] = {}
        self._peer_ports: dict[str, int] = {}
        self._election_ms = 1000  # etcd's default

    def version(self) -> str:
        return _version()

    def set_election_timeout(self, least_ms: int) -> None:
        self._election_ms = least_ms

    def start(self, directory: Path) -> None:
        ports = free_ports(2 * len(SERVERS))
        self._client_ports = dict(zip(SERVERS, ports, strict=False))
        self._peer_ports = dict(zip(SERVERS, ports[len(SERVERS) :], strict=True))
        self._directory, self._servers = directory, Servers(directory)
        for server in SERVERS:
            self._spawn(server, "new")
        self._running().wait_until(lambda: all(map(self.serves, SERVERS)), "serving")

    def stop(self) -> None:
        if self._servers is not None:
            self._servers.end_all()

    def address(self) -> Address:
        leader = self.leader()
        others = [server for server in SERVERS if server != leader]
        return {"endpoints": [self.endpoint(server) for server in (leader, *others)]}

    def pids(self) -> dict[str, list[int]]:
        return self._running().pids()

    def data(self) -> dict[str, Path]:
        return {server: self._directory / server for server in SERVERS}

    @staticmethod
    async def connect(address: Address, callers: int) -> EtcdClient:
        return await EtcdClient.connect(address)

    @staticmethod
    async def connect_plain(address: Address, callers: int, kind: str) -> plain.PlainClient:
        endpoints = address["endpoints"]
        if kind == "grpc":
            return await plain.connect_grpc(endpoints, callers, etcd_client.register_by_grpc)
        flow = etcd_client.register_by_http if kind == "http" else etcd_client.sign_up_by_http
        return await plain.connect_http(endpoints, callers, flow)

    @staticmethod
    def connect_worker(address: Address) -> EtcdWorker:
        return EtcdWorker(address)

    @staticmethod
    async def connect_persistent(address: Address) -> PersistentEtcdClient:
        return PersistentEtcdClient(address)

    # -- one server -----------------------------------------------------------------------------

    def endpoint(self, server: str) -> str:
        return f"{HOST}:{self._client_ports[server]}"

    def peer_url(self, server: str) -> str:
        return f"http://{HOST}:{self._peer_ports[server]}"

    def advertised_url(self, server: str) -> str:
        """Where the other servers reach this one."""
        return self.peer_url(server)

    def leader(self) -> str:
        deadline = time.monotonic() + 10.0
        while time.monotonic() < deadline:
            for server in SERVERS:
                if self._is_leader(server):
                    return server
            time.sleep(0.05)
        raise BenchmarkError("etcd has no leader")

    def serves(self, server: str) -> bool:
        """It answers a linearizable read, which takes a majority."""
        try:
            with grpc.insecure_channel(self.endpoint(server)) as channel:
                api = etcd_client.Api(channel)
                api.range(etcd_client.pb.RangeRequest(key=b"any"), timeout=1.0)
        except grpc.RpcError:
            return False
        return True

    def kill(self, server: str) -> None:
        self._running().kill(server)

    def restart(self, server: str) -> None:
        self._spawn(server, "existing")
        self._running().wait_until(lambda: self.serves(server), f"{server} serving", 1800.0)

    def renew(self) -> None:
        """Restarts all nodes, to drop the write buffer that large transactions have enlarged.

        etcd copies that buffer for reads, so earlier batches would slow down later workloads.
        """
        self._running().end_all()
        for server in SERVERS:
            self._spawn(server, "existing")
        self._running().wait_until(lambda: all(map(self.serves, SERVERS)), "serving", 1800.0)

    # -- inside ---------------------------------------------------------------------------------

    def _running(self) -> Servers:
        if self._servers is None:
            raise BenchmarkError("etcd was not started")
        return self._servers

    def _is_leader(self, server: str) -> bool:
        try:
            with grpc.insecure_channel(self.endpoint(server)) as channel:
                call = etcd_client.Api(channel).status
                status = call(etcd_client.pb.StatusRequest(), timeout=1.0)
        except grpc.RpcError:
            return False
        return bool(status.leader != 0 and status.leader == status.header.member_id)

    def _spawn(self, server: str, state: str) -> None:
        client = f"http://{self.endpoint(server)}"
        members = ",".join(f"{each}={self.advertised_url(each)}" for each in SERVERS)
        options = {
            "name": server,
            "data-dir": str(self._directory / server),
            "listen-client-urls": client,
            "advertise-client-urls": client,
            "listen-peer-urls": self.peer_url(server),
            "initial-advertise-peer-urls": self.advertised_url(server),
            "initial-cluster": members,
            "initial-cluster-state": state,
            "heartbeat-interval": "100",
            "election-timeout": str(self._election_ms),
            "quota-backend-bytes": str(_QUOTA_BYTES),
            "max-txn-ops": "4096",
            "max-request-bytes": str(etcd_client.MESSAGE_BYTES_MAX),
            "logger": "zap",
            "log-level": "warn",
        }
        command = [_program(), *(f"--{option}={value}" for option, value in options.items())]
        unset = {key: "" for key in os.environ if key.startswith("ETCD_")}
        self._running().start(server, command, environment=unset)
