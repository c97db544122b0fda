"""The hosts in the URL of the database, and which of them a node may use.

After a promotion, the old primary can come back and accept writes. Its timeline is older.

Invariant: a node uses no server whose timeline is older than one that the node has seen.
"""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, suppress
from functools import partial
from typing import Any, NamedTuple

from namestore._platform.libpq import Host, hosts_in
from namestore.errors import ConfigError
from namestore.server.config import PostgresConfig
from namestore.server.engines.postgres.connections import Failed, PostgresConnection
from namestore.server.engines.postgres.servers import PostgresServer, examine
from namestore.server.engines.postgres.url import connection_parameters

# The parameters of libpq that have a value for each host.
_ANSWER_S_MAX, _INTERRUPT_EVERY_S = 4.0, 0.1


class _HostAnswer(NamedTuple):
    host: Host
    address: str
    server: PostgresServer


class PostgresHosts:
    """Chooses among the hosts, and judges each server that answers. Thread-safe.

    Attributes:
        config: As given.

    Raises:
        ConfigError: The URL is missing or invalid.
    """

    def __init__(self, config: PostgresConfig, *, allow_insecure: bool) -> None:
        self.config = config
        self._read_url = partial(connection_parameters, config, allow_insecure=allow_insecure)
        self._read_url()
        self._lock = threading.Lock()
        self._newest: dict[str, int] = {}  # the timeline of each system
        self._primary: Host = {}
        self._is_undecided = False
        self._leaders: list[str] = []

    def parameters(self) -> dict[str, Any]:
        """Returns the arguments for a new connection. The last known primary is tried first."""
        parameters = self._read_url()
        hosts = sorted(hosts_in(parameters), key=lambda host: host != self._primary)
        if hosts:
            parameters |= {key: ",".join(host[key] for host in hosts) for key in hosts[0]}
        return parameters

    def check(self, connection: PostgresConnection, server: PostgresServer) -> None:
        """Raises `Failed`, and closes the connection, if its server must not be used."""
        if problem := self.problem(connection.address, server):
            connection.close()
            raise Failed(problem)

    def survey(self) -> None:
        """Asks all hosts at once, if there are several. Blocks for a few seconds at most."""
        try:
            answers = _ask_all(self._read_url())
        except ConfigError:  # the next connection reports it
            return
        for answer in answers:
            self._note(answer.server)
        # A server can have several addresses, such as those of two poolers.
        writable = {
            (each.server.system, each.server.started): each
            for each in reversed(answers)
            if each.server.is_writable
        }.values()
        newest = [each for each in writable if each.server.timeline == self._note(each.server)]
        if newest:
            self._primary = newest[0].host
        self._is_undecided = len(newest) > 1
        self._leaders = sorted(f"{e.address} (timeline {e.server.timeline})" for e in writable)

    def warnings(self, server: PostgresServer) -> Iterator[str]:
        """Yields what an operator should repair, although the node may read from this server."""
        if len(leaders := self._leaders) > 1:
            yield (
                f"the database has two leaders: {' and '.join(leaders)} accept writes; stop the "
                "old primary. If any node has used it since the promotion, restart one with "
                "--closed, and register the missing names"
            )
        if self.lacks_standby(server):
            yield (
                'writes fail, because failover is "lossless", but the database has no synchronous '
                "standby; start one and name it in synchronous_standby_names, or set "
                'failover = "stop". With Patroni, set synchronous_mode and synchronous_mode_strict'
            )

    def lacks_standby(self, server: PostgresServer) -> bool:
        """Whether a failover could lose a commit of this server without closing the registry."""
        return self.config.needs_standby and not server.has_standby

    def problem(self, address: str, server: PostgresServer) -> str:
        """Returns why the server at an address must not be used, or ""."""
        if server.timeline < (newest := self._note(server)):
            return (
                f"{address} is on timeline {server.timeline}, but a server on timeline {newest} "
                "has replaced it; start that one. If it is lost, restart the node with --closed"
            )
        if not server.is_writable:
            return f"{address} does not accept writes"
        if self._is_undecided:
            return "several hosts of its URL accept writes, and none is newer; stop all but one"
        return server.danger(self.config)

    def _note(self, server: PostgresServer) -> int:
        """Notes the timeline of a server, and returns the newest one of its system."""
        with self._lock:
            newest = max(server.timeline, self._newest.get(server.system, 0))
            self._newest[server.system] = newest
        return newest


def _ask_all(parameters: dict[str, Any]) -> list[_HostAnswer]:
    """Returns the answers of those hosts that answer in time."""

    def ask(host: Host, connection: PostgresConnection) -> _HostAnswer | None:
        with closing(connection), suppress(Failed):
            _, server = examine(connection)
            return _HostAnswer(host, connection.address, server)
        return None

    if not (hosts := hosts_in(parameters)):
        return []
    connections = [
        PostgresConnection(partial(dict, parameters | host, target_session_attrs="any"))
        for host in hosts
    ]
    with ThreadPoolExecutor(len(hosts), "postgres-host") as threads:
        asked = [threads.submit(ask, *each) for each in zip(hosts, connections, strict=True)]
        patience_s = _ANSWER_S_MAX
        while wait(asked, patience_s).not_done:
            patience_s = _INTERRUPT_EVERY_S
            for connection in connections:
                connection.interrupt()
    return [answer for each in asked if (answer := each.result())]
