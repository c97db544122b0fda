"""CockroachDB with three nodes, called like PostgreSQL."""

from __future__ import annotations

import importlib
import signal
import subprocess
from dataclasses import replace
from pathlib import Path
from typing import Any

from benchmarks.peers.interface import BASIC_KINDS, Address, Needs
from benchmarks.peers.postgres import CREATE_TABLE, Postgres, PostgresClient
from benchmarks.processes import Servers, find_program, run
from namestore.localcluster._process import HOST, free_ports

_NODES = ("c1", "c2", "c3")
_PRIVATE = {
    "COCKROACH_SKIP_ENABLING_DIAGNOSTIC_REPORTING": "true",
    "COCKROACH_SKIP_UPDATE_CHECK": "true",
}
_REPLICAS = "SELECT min(array_length(replicas, 1)) FROM crdb_internal.ranges_no_leases"


def _missing() -> str:
    return "" if find_program("cockroach") else "put cockroach on the PATH; see .ci/run"


class Cockroach:
    """A cluster of its own. All callers use its first node."""

    name = "cockroach"
    kinds = BASIC_KINDS
    needs = Needs({}, Postgres.needs.modules, _missing)
    facts = replace(
        Postgres.facts,
        title="CockroachDB, 3 nodes",
        durable="after a majority's sync",
        client="psycopg 3 (asyncio), with a pool of connections",
        lookup="SELECT",
    )

    def __init__(self) -> None:
        self._servers: Servers | None = None
        self._directory = Path()
        self._port = 0

    def version(self) -> str:
        return run(["cockroach", "version"]).split()[2]

    def start(self, directory: Path) -> None:
        self._directory, self._servers = directory, Servers(directory)
        ports = free_ports(2 * len(_NODES))
        self._port = ports[0]
        join = "--join=" + ",".join(f"{HOST}:{port}" for port in ports[::2])
        for name, port, http in zip(_NODES, ports[::2], ports[1::2], strict=True):
            own = f"--store={name}", f"--listen-addr={HOST}:{port}", f"--http-addr={HOST}:{http}"
            command = ["cockroach", "start", "--insecure", join, *own]
            self._servers.start(name, command, environment=_PRIVATE)
        init = ["cockroach", "init", "--insecure", f"--host={HOST}:{self._port}"]
        self._servers.wait_until(
            lambda: not subprocess.run(init, capture_output=True, check=False).returncode,
            "initialised",
        )
        psycopg: Any = importlib.import_module("psycopg")
        with psycopg.connect(self.url(), autocommit=True) as connection:
            connection.execute(CREATE_TABLE)
            self._servers.wait_until(
                lambda: connection.execute(_REPLICAS).fetchone()[0] >= len(_NODES), "replicated"
            )

    def stop(self) -> None:
        if self._servers is not None:
            self._servers.end_all(signal.SIGKILL)  # the last nodes would wait for a majority

    def url(self) -> str:
        return f"postgresql://root@{HOST}:{self._port}/defaultdb?sslmode=disable"

    def address(self) -> Address:
        return {"dsn": [self.url()]}

    def pids(self) -> dict[str, list[int]]:
        return self._servers.pids() if self._servers else {}

    def data(self) -> dict[str, Path]:
        return {name: self._directory / name for name in _NODES}

    @staticmethod
    async def connect(address: Address, callers: int) -> PostgresClient:
        return await PostgresClient.connect(address, callers)
