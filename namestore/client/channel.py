"""Sends a client's calls to the cluster, with retries at other endpoints and one deadline.

The channel uses a connection only after the node has identified itself. So it never sends a write
to another kind of server, and a write that found no server was certainly not applied.

Invariant: all attempts of a write have the same request id.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable, Coroutine, Sequence
from contextvars import Context
from random import Random
from typing import Any

from namestore import tracing
from namestore.client.batcher import Batcher
from namestore.client.connection import (
    CONNECT_SECONDS,
    Connection,
    Failure,
    Network,
    NoAnswer,
    Silence,
    unary,
)
from namestore.client.endpoints import Endpoints
from namestore.client.freshness import Seen, follows_seen, revision_of, with_min_revision
from namestore.client.retry import Attempts, blames_endpoint
from namestore.errors import (
    ClientMisuse,
    ConfigError,
    NamestoreError,
    NoLeader,
    ShuttingDown,
    Unauthenticated,
)
from namestore.rpc.methods import STATUS, Method
from namestore.v1.cluster_pb2 import StatusRequest, StatusResponse
from namestore.v1.registry_pb2 import LINEARIZABLE

# How long to wait for an answer before trying another endpoint. It doubles after each timeout, to
# give a slow cluster the time to answer.
PATIENCE_SECONDS = 1.0
# If recent answers were slow, an attempt waits for a multiple of their time, up to half of the
# call's timeout. Repeating requests too early would slow down all nodes.
_PATIENCE_ANSWERS = 3.0
_PERIOD_SECONDS = 5.0
# How long to wait for a node to identify itself.
_HANDSHAKE_SECONDS = 10.0

# Starts a streaming call: connection, endpoint, method, request, timeout in seconds.
Opened = Callable[[Connection, str, Method, Any, float], Coroutine[Any, Any, Any]]

_log = logging.getLogger("namestore.client")


class _Link:
    """A connection to a node, and the node's status at that time."""

    __slots__ = ("batcher", "connection", "status")

    def __init__(self, connection: Connection, status: StatusResponse, batcher: Batcher) -> None:
        self.connection, self.status, self.batcher = connection, status, batcher


class Channel:
    """All calls of one client on one event loop.

    Args:
        addresses: host:port of each endpoint.
        network: Makes the connections.
        random: Draws waiting times and the first endpoint.
        seen: The highest revision that the client has seen.
    """

    def __init__(
        self, addresses: Sequence[str], network: Network, random: Random, seen: Seen
    ) -> None:
        self.seen = seen
        self.endpoints = Endpoints(addresses, random)
        self.loop = asyncio.get_running_loop()
        self.process = os.getpid()
        self.random = random
        self._has_one_endpoint = len(addresses) == 1
        self._network = network
        self._links: dict[str, _Link] = {}
        self._connecting: dict[str, asyncio.Task[_Link]] = {}
        # Event loops only keep weak references to tasks.
        self._tasks: set[asyncio.Task[None]] = set()
        self._closed = False
        # The longest response times in this period and in the previous one.
        self._slowest = self._slowest_before = self._period_ends = 0.0

    def call(
        self, method: Method, request: Any, timeout: float, opened: Opened | None = None
    ) -> Coroutine[Any, Any, Any]:
        """Makes a call and returns its answer.

        Args:
            method: The method to call.
            request: Its request.
            timeout: Seconds for all attempts together.
            opened: Starts a streaming call and returns the result. Streaming calls change nothing;
                because they are long, they go to a random node.

        Raises:
            NamestoreError: `OutcomeUnknown` if an attempt of a write may have been applied;
                otherwise the server's last error, or `Unreachable`.
        """
        if opened is None and tracing.is_sampled():
            return self._call_traced(method, request, timeout)
        return self._call(method, request, timeout, opened)

    async def _call_traced(self, method: Method, request: Any, timeout: float) -> Any:
        with tracing.calling(method.path):
            return await self._call(method, request, timeout, None, tracing.traceparent())

    async def _call(
        self,
        method: Method,
        request: Any,
        timeout: float,
        opened: Opened | None,
        traceparent: str = "",
    ) -> Any:
        loop, endpoints = self.loop, self.endpoints
        choose = endpoints.pick if opened is None else endpoints.draw
        began = loop.time()
        deadline = began + timeout
        attempts: Attempts | None = None
        has_new_token = was_reset = False
        follows = not method.writes and follows_seen(request)
        while True:
            try:
                endpoint = choose(began, attempts.tried if attempts else ())
            except ConfigError as error:
                self._find_leader(began)  # the endpoints may be correct by now
                if attempts is None:
                    raise
                raise attempts.conclusion(error)  # noqa: B904  # it sets the cause
            # The timeout of this attempt in seconds, and whether a connection accepted the request.
            patience, was_sent = self._patience(method, timeout, deadline - began, attempts), False
            try:
                link = self._links.get(endpoint)
                if link is None or link.connection.is_closed:
                    link = await self._connect(endpoint, patience)
                    self._check_status(endpoint, link.status, method, request, attempts)
                    began = loop.time()
                    patience = min(patience, max(deadline - began, 0.001))
                was_sent, floor = True, self.seen.revision if follows else 0
                if opened is not None:
                    answer = await opened(link.connection, endpoint, method, request, patience)
                elif method.batched:
                    answer = await link.batcher.submit(request, began + patience, traceparent)
                else:
                    sent = with_min_revision(request, floor) if follows else request
                    answer = await unary(link.connection, endpoint, method, sent, patience)
                self._note_revision(endpoint, revision_of(request, answer), floor)
            except (NamestoreError, NoAnswer) as failure:
                if link and not has_new_token and _was_refused(failure):
                    # The application may have replaced the token since the session began. Half of
                    # the time remains for the next attempt.
                    has_new_token = True
                    await link.connection.renew_token((deadline - loop.time()) / 2)
                    began = loop.time()
                    continue
                if follows and not was_reset and self.seen.resets(failure):
                    was_reset, began = True, loop.time()
                    continue
                self._note_failure(endpoint, failure, was_sent=was_sent)
                if attempts is None:
                    count = len(endpoints.addresses)
                    attempts = Attempts(method, request, timeout, count, self.random)
                left = deadline - loop.time()
                wait = attempts.failed(endpoint, failure, was_sent=was_sent, left=left)
                if wait:
                    await asyncio.sleep(wait)
                began = loop.time()
            else:
                now = loop.time()
                endpoints.note_answer(endpoint)
                if not method.patient:
                    self._note_answer(now, now - began)
                if endpoints.asks(now):
                    self._find_leader(now)
                return answer

    async def status(self, endpoint: str, timeout: float) -> StatusResponse:
        """Returns a node's status. Raises `NamestoreError` or `NoAnswer`."""
        link = self._links.get(endpoint)
        if link is None or link.connection.is_closed:
            return (await self._connect(endpoint, timeout)).status
        request = StatusRequest()
        status: StatusResponse = await unary(link.connection, endpoint, STATUS, request, timeout)
        link.status = status
        return status

    def close(self) -> None:
        """Closes all connections, on the channel's loop. Calls in progress fail."""
        self._closed = True
        for task in (*self._connecting.values(), *self._tasks):
            task.cancel()
        for link in self._links.values():
            link.connection.close()
        self._links.clear()

    # -- attempts -----------------------------------------------------------------------------

    def _check_status(
        self,
        endpoint: str,
        status: StatusResponse,
        method: Method,
        request: Any,
        attempts: Attempts | None,
    ) -> None:
        """Raises `NoLeader` if the node cannot answer the request and others may."""
        self._note_status(endpoint, status)
        others = len(self.endpoints.addresses) - 1 - (len(attempts.tried) if attempts else 0)
        if status.not_serving and others > 0 and _needs_others(method, request):
            raise NoLeader(f"{status.node_id} reports that it cannot answer now")

    def _note_status(self, endpoint: str, status: StatusResponse) -> None:
        connected = [name for name, link in self._links.items() if not link.connection.is_closed]
        self.endpoints.note_status(endpoint, status, connected)
        if not status.not_serving:
            self.seen.note_cluster(status.cluster_id)

    def _note_revision(self, endpoint: str, revision: int, floor: int) -> None:
        """Records the revision of an answer. Raises `NoAnswer` if it is older than requested."""
        if revision < floor:
            detail = f"answered from revision {revision}, although min_revision was {floor}"
            raise NoAnswer(endpoint, Silence.LOST, detail)
        self.seen.note(revision)

    def _note_failure(self, endpoint: str, failure: Failure, *, was_sent: bool) -> None:
        tracing.note_failure(endpoint, failure)
        # No connection was possible.
        unreachable = isinstance(failure, NoAnswer) and not was_sent
        if unreachable or blames_endpoint(failure):
            stays = not isinstance(failure, (NoAnswer, ShuttingDown))
            self.endpoints.note_failure(endpoint, self.loop.time(), answered=stays)

    def _patience(
        self, method: Method, timeout: float, left: float, attempts: Attempts | None
    ) -> float:
        """The timeout of an attempt in seconds. With one endpoint, it is all the time left."""
        if method.patient or self._has_one_endpoint:
            return max(left, 0.001)
        patience, slowest = PATIENCE_SECONDS, max(self._slowest, self._slowest_before)
        if slowest * _PATIENCE_ANSWERS > patience:
            patience = max(patience, min(slowest * _PATIENCE_ANSWERS, timeout / 2))
        if attempts is not None:
            patience *= 2.0**attempts.silences
        return patience if patience < left else max(left, 0.001)

    def _note_answer(self, now: float, took: float) -> None:
        if now > self._period_ends:
            self._slowest_before, self._slowest = self._slowest, 0.0
            self._period_ends = now + _PERIOD_SECONDS
        if took > self._slowest:
            self._slowest = took

    # -- connections --------------------------------------------------------------------------

    async def _connect(self, endpoint: str, timeout: float) -> _Link:
        """Connects to an endpoint. Concurrent callers share the connection."""
        if self._closed:
            raise ClientMisuse("this client is closed; create another NameStore")
        task = self._connecting.get(endpoint)
        if task is None:
            # An empty context, so that the caller's context variables can be freed.
            task = self.loop.create_task(self._handshake(endpoint), context=Context())
            self._connecting[endpoint] = task
            task.add_done_callback(lambda task: self._connected(endpoint, task))
        # Thousands of calls can begin in one turn of the event loop, and the connection after them.
        # Timeouts that started now could expire before that.
        await asyncio.sleep(0)
        # If this caller gives up, the others still wait for the connection. Each waits for its own
        # future, because removing a callback from the task takes time for each other callback.
        connected = self.loop.create_future()
        task.add_done_callback(lambda _: connected.set_result(None))
        await asyncio.wait((connected,), timeout=timeout)
        if not task.done():
            raise NoAnswer(endpoint, Silence.TIMED_OUT, "does not answer in time")
        if task.cancelled():  # by `close`
            raise ClientMisuse("this client was closed at the start of the call")
        return task.result()

    def _connected(self, endpoint: str, task: asyncio.Task[_Link]) -> None:
        del self._connecting[endpoint]
        if task.cancelled() or task.exception() is not None:
            return
        if endpoint in self._links:
            self._links[endpoint].batcher.finish()
        self._links[endpoint] = task.result()
        if self._closed:  # closed while connecting
            task.result().connection.close()

    async def _handshake(self, endpoint: str) -> _Link:
        connection = await self._network.connect(endpoint)
        try:
            request = StatusRequest()
            status = await unary(connection, endpoint, STATUS, request, _HANDSHAKE_SECONDS)
        except NoAnswer as failure:
            connection.close()
            if failure.silence is Silence.LOST:
                detail = f"is not a namestore server ({failure.detail})"
                raise NoAnswer(endpoint, Silence.LOST, detail) from failure
            raise
        except BaseException:
            connection.close()
            raise
        return _Link(connection, status, Batcher(connection, endpoint, self.seen))

    # -- finding the leader -------------------------------------------------------------------

    def _find_leader(self, now: float) -> None:
        """Asks nodes for the leader, in the background."""
        for endpoint in self.endpoints.to_ask(now):
            task = self.loop.create_task(self._ask(endpoint), context=Context())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _ask(self, endpoint: str) -> None:
        try:
            self._note_status(endpoint, await self.status(endpoint, CONNECT_SECONDS))
        except ConfigError as error:
            _log.warning("endpoint.foreign %s", error)
        except (NamestoreError, NoAnswer):
            self.endpoints.note_failure(endpoint, self.loop.time())


def _was_refused(failure: NamestoreError | NoAnswer) -> bool:
    """True if a node did not begin the call for want of a valid token. A proxy may have sent it."""
    return isinstance(failure, Unauthenticated) and "proxy" not in failure.metadata


def _needs_others(method: Method, request: Any) -> bool:
    """True if only a node that is connected to a majority can answer, or knows all members."""
    if method.writes or method is STATUS:
        return True
    if hasattr(request, "stale"):
        return not request.stale
    return getattr(request, "consistency", None) == LINEARIZABLE
