"""A table with a primary key in PostgreSQL, with a synchronous standby, called by psycopg."""

import asyncio
import os
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg

from benchmarks.processes import BenchmarkError, Servers, run
from benchmarks.systems.interface import HOME, NEAR, REGIONS, expect
from namestore.localcluster._process import HOST, free_ports
from namestore.localcluster._regions import RegionNetwork

_POOL_CONNECTIONS = 32
_TABLE = "CREATE TABLE names (name text PRIMARY KEY, owner text NOT NULL, is_pending boolean)"
_INSERT = "INSERT INTO names VALUES (%s, %s, %s) ON CONFLICT DO NOTHING"
_SETTLE = "UPDATE names SET is_pending = false WHERE name = %s AND owner = %s"
_LOOK_UP = "SELECT owner FROM names WHERE name = %s"


class PostgresClient:
    """Uses autocommit, which saves the round trips of BEGIN and COMMIT."""

    def __init__(self, url: str) -> None:
        self._connection = psycopg.connect(url, autocommit=True)

    def register(self, name: str, owner: str) -> None:
        self._execute(_INSERT, name, owner, False)

    def claim(self, name: str, owner: str) -> None:
        self._execute(_INSERT, name, owner, True)

    def settle(self, name: str, owner: str) -> None:
        self._execute(_SETTLE, name, owner)

    def look_up(self, name: str) -> None:
        self._execute(_LOOK_UP, name)

    def close(self) -> None:
        self._connection.close()

    def _execute(self, statement: str, name: str, *values: object) -> None:
        expect(self._connection.execute(statement, (name, *values)).rowcount == 1, name)


class SharedPostgresClient:
    """Tasks take turns at a pool of connections, which opens them when it first needs them."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._free: list[psycopg.AsyncConnection] = []
        self._turns = asyncio.Semaphore(_POOL_CONNECTIONS)

    async def claim(self, name: str, owner: str) -> None:
        await self._execute(_INSERT, name, owner, True)

    async def settle(self, name: str, owner: str) -> None:
        await self._execute(_SETTLE, name, owner)

    async def post(self, title: str, name: str, owner: str) -> None:
        del title  # the application has made the name from it
        await self.claim(name, owner)

    async def look_up(self, name: str) -> None:
        await self._execute(_LOOK_UP, name)

    async def close(self) -> None:
        for connection in self._free:
            await connection.close()

    async def _execute(self, statement: str, name: str, *values: object) -> None:
        async with self._turns:
            if self._free:
                connection = self._free.pop()
            else:
                connection = await psycopg.AsyncConnection.connect(self._url, autocommit=True)
            try:
                cursor = await connection.execute(statement, (name, *values))
            finally:
                self._free.append(connection)
        expect(cursor.rowcount == 1, name)


def postgres_version() -> str:
    return run([_program("postgres"), "--version"]).split()[2]


@contextmanager
def running_postgres(
    directory: Path, *, has_standby: bool, route: Callable[[str], str] = str
) -> Iterator[str]:
    """Runs a new server, and yields its URL. Its database has the table `names`.

    Args:
        directory: For its files. It must not exist yet.
        has_standby: Whether each commit waits until a standby has synced it.
        route: Returns the host:port at which the standby reaches the primary's host:port.
    """
    directory.mkdir()
    user = "postgres" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root
    if user:
        directory.parent.chmod(0o711)
        shutil.chown(directory, user, user)
    servers = Servers(directory)

    def start(name: str, port: int) -> None:
        command = [_program("postgres"), "-D", str(directory / name), "-p", str(port)]
        command += ["-h", HOST, "-k", "", "-c", "max_connections=200", "-c", "max_wal_size=4GB"]
        servers.start(name, command, user=user)
        servers.wait_until(lambda: _answers(_url(f"{HOST}:{port}")), f"the {name} answers")

    primary_port, standby_port = free_ports(2)
    address = f"{HOST}:{primary_port}"
    url = _url(address)
    try:
        options = ["--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C"]
        run([_program("initdb"), *options, str(directory / "primary")], user=user)
        start("primary", primary_port)
        _execute(url, _TABLE)
        if has_standby:
            standby = directory / "standby"
            options = ["--pgdata", str(standby), "--dbname", url, "--checkpoint=fast"]
            run([_program("pg_basebackup"), *options, "--write-recovery-conf"], user=user)
            with (standby / "postgresql.auto.conf").open("a") as config:
                config.write(f"primary_conninfo = '{_url(route(address))}'\n")
            start("standby", standby_port)
            _execute(url, "ALTER SYSTEM SET synchronous_standby_names = '*'")
            _execute(url, "SELECT pg_reload_conf()")
            query = "SELECT FROM pg_stat_replication WHERE sync_state = 'sync'"
            servers.wait_until(lambda: _execute(url, query) == 1, "the standby is synchronous")
        yield url
    finally:
        servers.end_all(signal.SIGINT)  # a fast shutdown, which does not wait for sessions


@contextmanager
def postgres_in_regions(directory: Path) -> Iterator[dict[str, str]]:
    """Runs a primary, and its standby in the nearest region. Yields the URL for each region."""
    with RegionNetwork() as network:

        def route(address: str, region: str = NEAR) -> str:
            return network.proxy(address, network.link(HOME, region))

        with running_postgres(directory, has_standby=True, route=route) as url:
            address = url.partition("@")[2].partition("/")[0]
            yield {region: _url(route(address, region)) for region in REGIONS}


def _program(name: str) -> str:
    """Debian keeps the server's programs off the PATH."""
    folders = sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
    found = shutil.which(name, path=os.pathsep.join([*map(str, folders), *os.get_exec_path()]))
    if found is None:
        raise BenchmarkError(f"{name} was not found; install PostgreSQL 15 or newer")
    return found


def _url(address: str) -> str:
    return f"postgresql://postgres@{address}/postgres"


def _answers(url: str) -> bool:
    try:
        psycopg.connect(url, connect_timeout=2).close()
    except psycopg.OperationalError:
        return False
    return True


def _execute(url: str, statement: str) -> int:
    with psycopg.connect(url, autocommit=True) as connection:
        return connection.execute(statement).rowcount
