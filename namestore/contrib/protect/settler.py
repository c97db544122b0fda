"""The agent's work on its own connection to the database: settling, sweeping, and finding gaps.

Invariants: a claim is rolled back only if its transaction had ended before its id was found
missing: on the server that has made it, or on the only server of its label. It is settled as
committed only once a crash cannot undo that commit. An id is deleted only once it is settled.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress
from datetime import datetime
from itertools import chain, islice
from typing import Any

import psycopg

from namestore._platform.libpq import Host
from namestore.aio import NameStore
from namestore.api.identities import database_in
from namestore.api.limits import BATCH_REQUESTS_MAX, DESCRIPTION_CHARS_MAX, SIGHTINGS_MAX
from namestore.client.databases import Database as Record
from namestore.contrib._claims._table import COMMIT_SYNCHRONOUSLY
from namestore.contrib.protect import replication, schema
from namestore.contrib.protect.calls import CLAIM_ID
from namestore.contrib.protect.schema import Settings
from namestore.errors import ConfigError, NamestoreError, WrongDatabase

# How often the agent asks which transactions have ended, while it knows of some.
_TICK_SECONDS = 0.05
# How soon it sweeps after a failure.
_RETRY_SECONDS = 2.0
# In place of a transaction's number, for the ids that need not wait for one.
_ENDED = 0
_UNPROTECTED = "no column is protected; run namestore-cli protect"

_log = logging.getLogger("namestore.agent")

_Connection = psycopg.AsyncConnection[Any]


class AgentConnection:
    """The connection. It connects again after an error.

    Args:
        host: The only one of the URL's hosts that it may use. None: any of them.

    Attributes:
        settings: As the last transaction found them. None: the agent must not serve the database.
        copy: The settings, if the database is a restored dump, and so not served.
        is_reachable: False until the first transaction, and after one that lost the connection.
        fingerprint: See `schema.FINGERPRINT`.
    """

    def __init__(self, url: str, host: Host | None = None) -> None:
        self._options: dict[str, Any] = schema.connection_options(url) | (host or {})
        self._connection: _Connection | None = None
        self._must_reconnect = False
        self._turn = asyncio.Lock()
        self.settings: Settings | None = None
        self.copy: Settings | None = None
        self.url = url
        self.is_reachable = False
        self.fingerprint = "no database"

    @asynccontextmanager
    async def transaction(self) -> AsyncIterator[tuple[_Connection, Settings]]:
        """Begins a transaction in the schema.

        Raises:
            ConfigError: The database has no protected column, or is not to be served.
            psycopg.Error: As for any statement.
        """
        async with self._turn:
            try:
                connection = await self._begin()
                self.is_reachable = True
                self.settings = await self._enter(connection)
                yield connection, self.settings
                await connection.execute("COMMIT")
            except BaseException as error:
                if isinstance(error, ConfigError):
                    self.settings = None
                    await connection.execute("ROLLBACK")
                else:
                    self.is_reachable = self._connection is not None and not self._connection.closed
                    await self.close()
                raise

    def reconnect(self) -> None:
        """Lets the next transaction follow the URL anew."""
        self._must_reconnect = True

    async def close(self) -> None:
        """Closes the connection."""
        connection, self._connection = self._connection, None
        if connection is not None:
            await connection.close()

    async def _begin(self) -> _Connection:
        begin = f"BEGIN; {schema.BEGIN_SAFELY}; SET LOCAL statement_timeout = '30s'"
        if self._connection is not None and not self._must_reconnect:
            with suppress(psycopg.OperationalError):  # the server may have restarted since
                await self._connection.execute(begin)
                return self._connection
        self._must_reconnect = False
        await self.close()
        self._connection = await psycopg.AsyncConnection.connect(**self._options)
        await self._connection.execute(begin)
        return self._connection

    async def _enter(self, connection: _Connection) -> Settings:
        self.copy = None
        query = f"SELECT {schema.FINGERPRINT}, * FROM ({schema.OWNERS}) AS owners"
        ((self.fingerprint, *owners),) = await rows_of(connection, query)
        if not schema.is_installed(*owners):
            raise ConfigError(_UNPROTECTED)
        await connection.execute(schema.ENTER)
        ((*stored, is_standby),) = await rows_of(
            connection, f"SELECT *, pg_is_in_recovery() FROM ({schema.SETTINGS}) AS stored"
        )
        settings = Settings(*stored)
        settings.check_version()
        if is_standby:
            raise ConfigError("the URL leads to a standby; give that of the primary")
        if settings.is_copy:
            self.copy = settings
            raise ConfigError(
                "this database is a copy; if it replaces its original, "
                "repeat namestore-cli protect with --replaces"
            )
        return settings


class Settler:
    """Settles the claims of one database.

    Attributes:
        gaps: The reasons why rows and registry may differ, as of the last sweep.
        failure: Why the last sweep, or settling since then, failed. Empty: neither did.
        record: The registry's answer to the last sweep. None: that sweep has failed.
        server: The identity of the server that it serves. Empty: it has not seen one yet.
        rivalry: A sentence if the label has had another server since this one was first swept.
        swept_at: When the last sweep succeeded, in seconds since 1970.
        settled: The numbers of claims that were `committed` and `rolled_back`.
    """

    def __init__(self, names: NameStore, database: AgentConnection, sweep_seconds: float) -> None:
        self._claims, self._database, self._sweep_seconds = names.claims, database, sweep_seconds
        self._names = names
        self._open: defaultdict[int, set[str]] = defaultdict(set)  # the ids of each transaction
        self._has_work = asyncio.Event()
        self._sweep_at = 0.0
        self.gaps: list[str] = []
        self.record: Record | None = None
        self._has_swept = asyncio.Event()
        self._other_servers: dict[str, str] = {}  # for the next report, with their descriptions
        self._first_sweep: datetime | None = None  # of this server, by the registry's clock
        self.server = self.rivalry = self.failure = ""
        self.swept_at = 0.0
        self.settled = Counter({"committed": 0, "rolled_back": 0})

    @property
    def unsettled(self) -> int:
        """The number of claims that wait for their transactions, or for their turn."""
        return sum(map(len, self._open.values()))

    def watch(self, server: str, claim_ids: Iterable[str], *, have_ended: bool = False) -> None:
        """Settles claims when their transactions on a server have ended."""
        if server != self.server:  # it has changed meanwhile, so a sweep must decide
            self.sweep_soon()
            return
        for claim_id in claim_ids:
            self._open[_ENDED if have_ended else _transaction_of(claim_id)].add(claim_id)
            self._has_work.set()

    def sweep_soon(self, seconds: float = _RETRY_SECONDS) -> None:
        """Brings the next sweep forward, for claims that may arrive after their call has ended."""
        self._sweep_at = min(self._sweep_at, time.monotonic() + seconds)

    def notice_server(self) -> None:
        """Sweeps at once if the server has changed, because it may have lost commits."""
        settings = self._database.settings
        if settings is not None and settings.server != self.server:
            self.server, self._first_sweep = settings.server, None
            self._open.clear()  # only the former server knows these transactions
            self.sweep_soon(0)

    def note_other_server(self, server: str, place: str) -> None:
        """Tells the registry soon about a server of this database that the agent does not serve."""
        if len(self._other_servers) < SIGHTINGS_MAX - 1:
            self._other_servers[server] = _description(place)
        self.sweep_soon()

    async def next_sweep(self) -> None:
        """Waits until the next attempt to sweep has ended."""
        await self._has_swept.wait()

    async def keep_settling(self) -> None:
        """Runs until it is cancelled."""
        while await self._has_work.wait():
            await asyncio.sleep(_TICK_SECONDS)
            await self.settle()
            if not self._open:
                self._has_work.clear()

    async def keep_sweeping(self) -> None:
        """Runs until it is cancelled."""
        while True:
            self._sweep_at = time.monotonic() + self._sweep_seconds
            try:
                self.record = await self._sweep()
            except (NamestoreError, psycopg.Error) as error:
                self.record = None
                self._failed(error)
                if isinstance(error, WrongDatabase):  # by now, the URL may lead to the successor
                    self._database.reconnect()
            self._has_swept.set()
            self._has_swept.clear()
            while (left := self._sweep_at - time.monotonic()) > 0:  # noqa: ASYNC110  # it can move
                await asyncio.sleep(min(left, _RETRY_SECONDS / 4))

    async def settle(self) -> None:
        """Settles the claims whose transactions have ended. After an error, a sweep finds them."""
        try:
            while self._open and await self._settle_some() == BATCH_REQUESTS_MAX:
                pass
        except (NamestoreError, psycopg.Error) as error:
            self._open.clear()
            self._failed(error)

    async def _settle_some(self) -> int:
        async with self._database.transaction() as (connection, settings):
            self.notice_server()
            ended = await _values(
                connection,
                "SELECT xact FROM unnest(%s::bigint[]) AS xact WHERE xact = %s "
                "OR pg_visible_in_snapshot(xact::text::xid8, pg_current_snapshot())",
                list(self._open),
                _ENDED,
            )
            # Small transactions first, so that sign-ups do not wait for a COPY.
            groups = sorted((self._open[xact] for xact in ended), key=len)
            part = set(islice(chain.from_iterable(groups), BATCH_REQUESTS_MAX))
            if not part:
                return 0
            query = "SELECT id FROM namestore_claims WHERE id = ANY (%s)"
            # The application may commit without waiting for the disk. The lock is a write, so the
            # commit of this transaction waits until all earlier ones are durable, too.
            await connection.execute(COMMIT_SYNCHRONOUSLY)
            committed = await _values(connection, f"{query} FOR KEY SHARE", list(part))
        rolled_back = list(part.difference(committed))
        if committed or rolled_back:
            settled = await self._claims.settle(
                settings.database,
                committed=committed,
                rolled_back=rolled_back,
                identity=settings.server,
            )
            undone = len(set(settled).intersection(rolled_back))
            self.settled.update(committed=len(settled) - undone, rolled_back=undone)
        if committed:
            async with self._database.transaction() as (connection, _):
                await connection.execute(
                    f"DELETE FROM namestore_claims WHERE id IN ({query} FOR UPDATE SKIP LOCKED)",
                    [committed],
                )
        for xact in ended:
            self._open[xact] -= part
            if not self._open[xact]:
                del self._open[xact]
        return len(part)

    async def _sweep(self) -> Record | None:
        try:
            async with self._database.transaction() as (connection, settings):
                await connection.execute("SELECT follow()")
                gaps = await _values(connection, "SELECT gaps()")
                subscribing = await rows_of(
                    connection,
                    "SELECT tab::text, namespace, home FROM rules WHERE is_subscribed(tab)",
                )
                await connection.execute(
                    "DELETE FROM changes WHERE ctid = ANY "
                    "(ARRAY(SELECT ctid FROM changes LIMIT 1000000 FOR UPDATE SKIP LOCKED))"
                )
                await connection.execute(  # one row is enough to ask for a comparison
                    "DELETE FROM arrivals WHERE (rule, xact) NOT IN "
                    "(SELECT DISTINCT ON (rule) rule, xact FROM arrivals)"
                )
        except ConfigError as error:
            self._report([error.message])
            self.failure = ""
            self.sweep_soon()
            return None
        for table, namespace, home in subscribing:
            if why := replication.problem(await self._names.get_namespace(namespace), home):
                gaps.append(f"{table}: {why}")
        self._report(gaps)
        listed = await self._claims.list(settings.database)
        async with self._database.transaction() as (connection, settings):
            self.notice_server()
            place = f"{connection.info.host}:{connection.info.port}, served"
            committed = set(await _values(connection, "SELECT id FROM namestore_claims"))
            namespaces = await _values(connection, "SELECT DISTINCT namespace FROM rules")
            # Ids of another form belong to the fields, which have their own table and sweep.
            ids = (each.claim_id for each in listed if each.claim_id not in committed)
            if doubtful := [*filter(None, map(CLAIM_ID.fullmatch, ids))]:  # the query is a write
                (newest,) = await _values(connection, "SELECT pg_current_xact_id()::text::bigint")
        record = await self._report_sweep(settings, namespaces, place)
        if record.is_closed:
            self.sweep_soon()
        self.watch(settings.server, committed, have_ended=True)
        # Another server's open transactions are unknown here, and look as if they had ended. The
        # claims were listed before the report, so its answer has the server of each claim.
        if len(record.servers) == 1:
            for found in doubtful:
                # Its transaction ran in a predecessor, or was lost in a crash or a failover.
                is_lost = found[1] != settings.identity or int(found[2]) > newest
                self.watch(settings.server, [found[0]], have_ended=is_lost)
        self._check_servers(record, settings.server)
        if self.failure:
            _log.info("sweeping works again")
        self.failure, self.swept_at = "", time.time()
        return record

    async def _report_sweep(self, settings: Settings, namespaces: list[str], place: str) -> Record:
        # A restored registry may lack some. Sending all could undo an `unprotect` of just now.
        last = self.record
        known = [each.name for each in last.namespaces if each.has_agent] if last else namespaces
        servers = {settings.server: _description(place)}
        for server, description in self._other_servers.items():
            if database_in(server) == database_in(settings.server):  # else it was replaced since
                servers.setdefault(server, description)
        self._other_servers = {}
        return await self._names.databases.report(
            settings.database,
            settings.server,
            swept=True,
            uses={each: () for each in namespaces if each not in known},
            servers=servers,
            sweep_interval=self._sweep_seconds,
            gaps=len(self.gaps),
        )

    def _check_servers(self, record: Record, own: str) -> None:
        """The server from before a restart or a failover is no rival, unless it is seen again."""
        self._first_sweep = self._first_sweep or record.last_sweep or record.create_time
        rivalry = ""
        for each in record.servers:
            if each.identity != own and each.time > self._first_sweep:
                rivalry = (
                    f"this agent serves {own}, but the database also has the server {each.identity}"
                    "; stop the one that is a copy or a former primary, and its agents"
                )
        if rivalry and rivalry != self.rivalry:
            _log.error("%s", rivalry)
        self.rivalry = rivalry

    def _report(self, gaps: list[str]) -> None:
        for gap in gaps:
            if gap in self.gaps:
                continue
            if gap == _UNPROTECTED and not self.swept_at:
                _log.info("waiting: %s", gap)
            else:
                _log.error("gap: %s", gap)
        if self.gaps and not gaps:
            _log.info("the database is protected, and there is no gap")
        self.gaps = gaps

    def _failed(self, error: Exception) -> None:
        failure = " ".join(str(error).split())
        if failure != self.failure:
            _log.warning("names stay pending until a sweep succeeds: %s", failure)
        self.failure = failure
        self.sweep_soon()


def _description(place: str) -> str:
    """Helps a person to find a server, also if all agents call theirs `localhost`."""
    return f"{place} by the agent on {socket.gethostname()}"[:DESCRIPTION_CHARS_MAX]


def _transaction_of(claim_id: str) -> int:
    return int(claim_id.split(".")[1])


async def rows_of(connection: _Connection, query: str, *values: object) -> list[tuple[Any, ...]]:
    """Runs a query, and returns its rows."""
    return await (await connection.execute(query, values or None)).fetchall()


async def _values(connection: _Connection, query: str, *values: object) -> list[Any]:
    return [value for (value,) in await rows_of(connection, query, *values)]
