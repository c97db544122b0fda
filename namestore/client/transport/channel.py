"""Sends a client's calls to the cluster, with retries at other endpoints and one deadline.

The channel uses a connection only after the node has identified itself. So it never sends a write
to another kind of server, and a write that found no server was certainly not applied.

Invariant: all attempts of a write have the same request id.
"""

import asyncio
import logging
import os
from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import Context
from random import Random
from typing import Any
from weakref import WeakKeyDictionary

from namestore.api import tracing
from namestore.api.limits import SMALL_CALL_NAMES_MAX
from namestore.api.methods import LOOKUP, STATUS, Method
from namestore.api.sizes import check_request_size
from namestore.client.transport.batcher import Batcher, Timing
from namestore.client.transport.endpoints import Endpoints
from namestore.client.transport.freshness import (
    SeenRevision,
    follows_seen,
    revision_of,
    with_min_revision,
)
from namestore.client.transport.interfaces import (
    CONNECT_SECONDS,
    Failure,
    GrpcConnection,
    Network,
    NoAnswer,
    Silence,
    unary,
)
from namestore.client.transport.retry import Attempts, blames_endpoint, patience_in_rush
from namestore.client.transport.score import Score
from namestore.errors import (
    ClientMisuse,
    ConfigError,
    NamestoreError,
    NoLeader,
    NoPostgres,
    NoQuorum,
    OutcomeUnknown,
    Overloaded,
    ShuttingDown,
    Unauthenticated,
)
from namestore.v1.cluster_pb2 import StatusRequest, StatusResponse
from namestore.v1.registry_pb2 import LINEARIZABLE

# How long to wait for an answer before trying another endpoint. It doubles for an endpoint after
# each timeout there, to give a slow cluster the time to answer.
PATIENCE_SECONDS = 1.0
# If recent answers were slow, an attempt waits for a multiple of their time, up to half of the
# call's timeout. Repeating requests too early would slow down all nodes.
_PATIENCE_ANSWERS = 3.0
# Before it opens a cluster, a node waits at least a second for its silent peers.
_OPENING_PATIENCE_SECONDS = 3.0
_PERIOD_SECONDS = 5.0
# Probing three nodes costs more than a sign-up. In a rush, probes are due this much later.
_BUSY_PROBES_LATER_SECONDS = 50.0
# How long to wait for a node to identify itself.
_HANDSHAKE_SECONDS = 10.0
# How long the first write waits for endpoints that may belong to another cluster.
_COMPARE_SECONDS = 0.5
# The pause between two tries to leave a cut-off node. It doubles while they find no node that
# serves, so that an outage of all nodes causes no storm of connections.
_LEAVE_SECONDS_MIN, _LEAVE_SECONDS_MAX = 1.0, 8.0

# Starts a streaming call: connection, endpoint, method, request, timeout in seconds.
Opened = Callable[[GrpcConnection, str, Method, Any, float], Coroutine[Any, Any, Any]]

_log = logging.getLogger("namestore.client")


class _NodeLink:
    """A connection to a node, and the node's status at that time."""

    __slots__ = ("batcher", "connection", "leave_pause", "status")

    def __init__(
        self, connection: GrpcConnection, status: StatusResponse, batcher: Batcher
    ) -> None:
        self.connection, self.status, self.batcher = connection, status, batcher
        self.leave_pause = _LEAVE_SECONDS_MIN


class Channel:
    """All calls of one client on one event loop.

    Args:
        endpoints: Chooses among the endpoints.
        network: Makes the connections.
        random: Draws waiting times.
        seen: The highest revision that the client has seen.

    Attributes:
        overloads: The number of attempts that have failed with `Overloaded`.
    """

    def __init__(
        self, endpoints: Endpoints, network: Network, random: Random, seen: SeenRevision
    ) -> None:
        self.seen = seen
        self.endpoints = endpoints
        self.loop = asyncio.get_running_loop()
        self.process = os.getpid()
        self.random = random
        self.overloads = 0
        self._network = network
        # The latest link of each endpoint that has led to a node, even if that link has closed.
        self._links: dict[str, _NodeLink] = {}
        self._connecting: dict[str, asyncio.Task[_NodeLink]] = {}
        # Replaced connections, in order. `close` must end the feeds that they can still carry.
        self._draining: WeakKeyDictionary[GrpcConnection, None] = WeakKeyDictionary()
        # The latest try to leave a cut-off node, and the earliest time for the next try.
        self._leaving: asyncio.Task[None] | None = None
        self._may_leave_at = self.loop.time()
        # The probes in progress. Each returns whether its node serves.
        self._probes: dict[str, asyncio.Task[bool]] = {}
        # The latest search for a node that serves. Calls wait for it until `_has_started` is set.
        self._search: asyncio.Task[None] | None = None
        self._has_started = len(endpoints.addresses) == 1
        # Whether writes must wait for `_compare`, and its task once it has begun.
        self._compares = False
        self._comparison: asyncio.Task[None] | None = None
        self._closed = self._has_small_writes = False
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
                because they are long, each draws its own node among the best.

        Raises:
            InvalidRequest: The request is too large, and was not sent.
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
        began = loop.time()
        deadline = began + timeout
        attempts: Attempts | None = None
        has_new_token = was_reset = False
        follows = not method.writes and follows_seen(request)
        searches = not self._has_started
        is_small = method.batched and method.names_in(request) <= SMALL_CALL_NAMES_MAX
        if not is_small:
            check_request_size(request)
        self._has_small_writes |= is_small and method.writes
        while True:
            if searches:
                await self._find_serving(deadline - began)
                began = loop.time()
            endpoint = self._choose(method, began, attempts)
            # The timeout of this attempt in seconds, and whether a connection accepted the request.
            patience = self._patience(endpoint, method, timeout, deadline - began, attempts)
            was_sent = False
            try:
                link = self._links.get(endpoint)
                if link is None or link.connection.is_closed:
                    link = await self._connect(endpoint, patience)
                    self._note_status(endpoint, link.status)
                    self._skip_unless_serving(link.status, method, request, attempts)
                    began = loop.time()
                    patience = min(patience, max(deadline - began, 0.001))
                elif searches:
                    self._skip_unless_serving(link.status, method, request, attempts)
                if self._compares and method.writes:
                    await self._compare(link.status, deadline - began)
                    began = loop.time()
                    patience = min(patience, max(deadline - began, 0.001))
                was_sent, floor = True, self.seen.revision if follows else 0
                if opened is not None:
                    answer = await opened(link.connection, endpoint, method, request, patience)
                elif is_small:
                    timing = Timing(began, patience, deadline, timeout)
                    answer = await link.batcher.submit(method, request, timing, traceparent)
                else:
                    sent = with_min_revision(request, floor) if follows else request
                    answer = await unary(link.connection, endpoint, method, sent, patience)
                self._note_revision(endpoint, revision_of(request, answer), floor)
            except (NamestoreError, NoAnswer) as failure:
                in_rush = self._is_in_rush()
                searches = _is_timeout(failure) and len(endpoints.addresses) > 1 and not in_rush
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
                self._leave_if_cut_off(endpoint, link, method, failure)
                count = len(endpoints.addresses)
                attempts = attempts or Attempts(method, request, timeout, count, self.random)
                left = deadline - loop.time()
                wait = attempts.failed(
                    endpoint, failure, was_sent=was_sent, left=left, in_rush=in_rush
                )
                if wait:
                    await asyncio.sleep(wait)
                began = loop.time()
            else:
                now = loop.time()
                is_local = method is LOOKUP and request.stale
                endpoints.note_answer(endpoint, now, now - began if is_local else None)
                if not method.patient:
                    self._note_answer(now, now - began)
                self._probe_if_due(now)
                return answer

    async def status(self, endpoint: str, timeout: float) -> StatusResponse:
        """Returns a node's status. Raises `NamestoreError` or `NoAnswer`."""
        link = self._links.get(endpoint)
        if link is None or link.connection.is_closed:
            return (await self._connect(endpoint, timeout)).status
        deadline = self.loop.time() + timeout
        try:
            link.status = await self._ask_status(link.connection, endpoint, timeout)
        except Unauthenticated:
            # The token may have been replaced since the connection read it, as in `call`. A monitor
            # would otherwise get no status from this node for some seconds.
            await link.connection.renew_token((deadline - self.loop.time()) / 2)
            left = max(deadline - self.loop.time(), 0.001)
            link.status = await self._ask_status(link.connection, endpoint, left)
        return link.status

    async def scores(self, timeout: float) -> list[Score]:
        """Probes all endpoints, waits for them for at most `timeout` seconds, and rates them."""
        deadline = self.loop.time() + timeout
        for _ in range(2):  # the first round may discover endpoints
            if probes := self._probe_all(self.loop.time()):
                await asyncio.wait(probes, timeout=deadline - self.loop.time())
        return self.endpoints.scores(self.loop.time())

    def close(self) -> None:
        """Closes all connections, on the channel's loop. Calls in progress fail."""
        self._closed = True
        for task in (*self._connecting.values(), *self._probes.values()):
            task.cancel()
        if self._leaving is not None:
            self._leaving.cancel()
        for connection in list(self._draining):
            connection.close()
        for link in self._links.values():
            link.connection.close()
        self._links.clear()

    # -- attempts -----------------------------------------------------------------------------

    def _choose(self, method: Method, now: float, attempts: Attempts | None) -> str:
        """Returns the endpoint for the next attempt."""
        avoid = attempts.tried if attempts else ()
        try:
            if method.streams:
                return self.endpoints.draw(now, avoid)
            # Only the leader is sure to know the present members.
            return self.endpoints.pick(now, avoid, leader=method.writes or method is STATUS)
        except ConfigError as error:
            if self.endpoints.wants_probes(now):  # the endpoints may be correct by now
                self._probe_all(now)
            if attempts is None:
                raise
            raise attempts.conclusion(error)  # noqa: B904  # it sets the cause

    def _skip_unless_serving(
        self, status: StatusResponse, method: Method, request: Any, attempts: Attempts | None
    ) -> None:
        """Raises `NoLeader` if a new status shows that others may answer, but its node cannot."""
        others = len(self.endpoints.addresses) - 1 - (len(attempts.tried) if attempts else 0)
        if status.not_serving and others > 0 and _needs_others(method, request):
            raise NoLeader(f"{status.node_id} reports that it cannot answer now")

    def _note_status(self, endpoint: str, status: StatusResponse) -> None:
        self.endpoints.note_status(endpoint, status, self._open_links())
        if not status.not_serving:
            self.seen.note_cluster(status.cluster_id)
        for dropped in [name for name in self._links if name not in self.endpoints]:
            self._links.pop(dropped).connection.close()
        # The first write may have gone to a follower, and the next may come with a rush. A busy
        # leader is slow to accept new streams, and without one it cannot say that it is busy.
        is_leader = status.leader_id == status.node_id
        if is_leader and self._has_small_writes and endpoint in self._links:
            with suppress(NoAnswer):  # the next call connects again
                self._links[endpoint].batcher.open()

    def _open_links(self) -> list[str]:
        return [name for name, link in self._links.items() if not link.connection.is_closed]

    def _note_revision(self, endpoint: str, revision: int, floor: int) -> None:
        """Records the revision of an answer. Raises `NoAnswer` if it is older than requested."""
        if revision < floor:
            detail = f"answered from revision {revision}, although min_revision was {floor}"
            raise NoAnswer(endpoint, Silence.LOST, detail)
        self.seen.note(revision)

    def _note_failure(self, endpoint: str, failure: Failure, *, was_sent: bool) -> None:
        tracing.note_failure(endpoint, failure)
        if isinstance(failure, Overloaded):
            self.overloads += 1
        # No connection was possible.
        unreachable = isinstance(failure, NoAnswer) and not was_sent
        if unreachable or (blames_endpoint(failure) and not self._is_only_late(endpoint, failure)):
            stays = not isinstance(failure, (NoAnswer, ShuttingDown))
            self.endpoints.note_failure(endpoint, self.loop.time(), answered=stays)

    def _is_only_late(self, endpoint: str, failure: Failure) -> bool:
        """True if time ran out at a busy node. Other calls stay, as they would queue anywhere."""
        is_late = _is_timeout(failure) or isinstance(failure, OutcomeUnknown)
        return is_late and endpoint in self._links and self._links[endpoint].batcher.is_busy

    def _patience(
        self, endpoint: str, method: Method, timeout: float, left: float, attempts: Attempts | None
    ) -> float:
        """The timeout of an attempt in seconds. With one endpoint, it is all the time left."""
        if method.patient or len(self.endpoints.addresses) == 1:
            return max(left, 0.001)
        patience, slowest = PATIENCE_SECONDS, max(self._slowest, self._slowest_before)
        if slowest * _PATIENCE_ANSWERS > patience:
            patience = max(patience, min(slowest * _PATIENCE_ANSWERS, timeout / 2))
        if method.name == "OpenCluster":
            patience = max(patience, _OPENING_PATIENCE_SECONDS)
        if self._is_in_rush():  # at every node, because the others wait for the leader
            patience = max(patience, patience_in_rush(timeout))
        if attempts is not None:
            patience *= 2.0 ** attempts.silences[endpoint]
        return patience if patience < left else max(left, 0.001)

    def _note_answer(self, now: float, took: float) -> None:
        if now > self._period_ends:
            self._slowest_before, self._slowest = self._slowest, 0.0
            self._period_ends = now + _PERIOD_SECONDS
        if took > self._slowest:
            self._slowest = took

    # -- connections --------------------------------------------------------------------------

    async def _connect(self, endpoint: str, timeout: float) -> _NodeLink:
        """Connects to an endpoint. Concurrent callers share the connection."""
        if self._closed:
            raise ClientMisuse("this client is closed; create another NameStore")
        task = self._connecting.get(endpoint)
        if task is None:
            # An empty context, so that the caller's context variables can be freed.
            task = self.loop.create_task(self._handshake(endpoint), context=Context())
            self._connecting[endpoint] = task
            task.add_done_callback(lambda task: self._connected(endpoint, task))
        await self._wait_for(task, timeout)
        if not task.done():
            raise NoAnswer(endpoint, Silence.TIMED_OUT, "does not answer in time")
        if task.cancelled():  # by `close`
            raise ClientMisuse("this client was closed at the start of the call")
        return task.result()

    async def _wait_for(self, task: asyncio.Task[Any], timeout: float) -> None:
        """Waits at most `timeout` seconds for a task that many callers share. It continues."""
        # Thousands of calls can begin in one turn of the event loop, and the task after them.
        # Timeouts that started now could expire before that.
        await asyncio.sleep(0)
        # Each caller waits for its own future, because removing a callback from the task takes time
        # for each other callback.
        ended = self.loop.create_future()
        task.add_done_callback(lambda _: ended.set_result(None))
        await asyncio.wait((ended,), timeout=timeout)

    def _connected(self, endpoint: str, task: asyncio.Task[_NodeLink]) -> None:
        del self._connecting[endpoint]
        if task.cancelled() or task.exception() is not None:
            return
        # While the client had no connection, a new cluster may have replaced the old one.
        if len(self.endpoints.addresses) > 1 and not self._open_links():
            self._compares, self._comparison = True, None
        self._use(endpoint, task.result())
        if self._closed:  # closed while connecting
            task.result().connection.close()

    def _use(self, endpoint: str, link: _NodeLink) -> None:
        """Sends further calls over a new link. Calls in progress continue on the old link."""
        if old := self._links.get(endpoint):
            old.batcher.finish()
            old.connection.drain()
            self._draining[old.connection] = None
        self._links[endpoint] = link

    def _leave_if_cut_off(
        self, endpoint: str, link: _NodeLink | None, method: Method, failure: Failure
    ) -> None:
        """Looks for another node in the background if the only endpoint has led to a cut-off node.

        A load balancer, or a host name with several addresses, can give a new connection to another
        node. A timeout or an unknown outcome is no reason to leave, because a busy node causes
        them, too. A leader that is cut off soon steps down, and then answers `NoQuorum`.

        Streams are the exception. Their node does not know how long the client waits for the first
        message, so its refusal can come too late for every attempt.
        """
        is_silent_stream = method.streams and _is_timeout(failure)
        if not (is_silent_stream or isinstance(failure, (NoLeader, NoQuorum, NoPostgres))):
            return
        if len(self.endpoints.addresses) > 1 or link is None or link.connection.is_closed:
            return
        now = self.loop.time()
        if now < self._may_leave_at or (self._leaving is not None and not self._leaving.done()):
            return
        self._may_leave_at = now + link.leave_pause
        link.leave_pause = min(2 * link.leave_pause, _LEAVE_SECONDS_MAX)
        self._leaving = self.loop.create_task(self._leave(endpoint, link), context=Context())

    async def _leave(self, endpoint: str, old: _NodeLink) -> None:
        """Connects again, and replaces a link if the new connection leads to a node that serves.

        Otherwise the old link stays. While all nodes are cut off, a load balancer accepts no
        connection, but the old link still answers stale reads.
        """
        try:
            new = await self._handshake(endpoint)
            # If the old connection has broken meanwhile, `_connect` replaces it.
            if new.status.not_serving or old.connection.is_closed:
                new.connection.close()
                return
            self._use(endpoint, new)
            self._note_status(endpoint, new.status)
        except (NamestoreError, NoAnswer) as failure:
            _log.info("endpoint.no_other_node endpoint=%s %s", endpoint, failure)

    async def _handshake(self, endpoint: str) -> _NodeLink:
        connection = await self._network.connect(endpoint)
        try:
            status = await self._ask_status(connection, endpoint, _HANDSHAKE_SECONDS)
        except NoAnswer as failure:
            connection.close()
            if failure.silence is Silence.LOST:
                detail = f"is not a namestore server, or requires TLS ({failure.detail})"
                raise NoAnswer(endpoint, Silence.LOST, detail) from failure
            # Traefik answers 404 while no node is ready, so calls wait at an endpoint that has led
            # to a node before. Any other endpoint is probably wrong, and waiting would hide that.
            if failure.silence is Silence.NO_ROUTE and endpoint not in self._links:
                detail = (
                    "is not a namestore server, or is a proxy without a ready node "
                    f"({failure.detail})"
                )
                raise NoAnswer(endpoint, Silence.FOREIGN, detail) from failure
            raise
        except BaseException:
            connection.close()
            raise
        return _NodeLink(
            connection, status, Batcher(connection, endpoint, self.seen, self._note_busy)
        )

    async def _ask_status(
        self, connection: GrpcConnection, endpoint: str, timeout: float
    ) -> StatusResponse:
        """Gets a node's status, and measures the time. Closes a connection to a wrong node."""
        began = self.loop.time()
        status: StatusResponse = await unary(connection, endpoint, STATUS, StatusRequest(), timeout)
        now = self.loop.time()
        if not self.endpoints.note_probe(endpoint, status, now - began, now):
            connection.close()
            raise NoAnswer(endpoint, Silence.UNSENT, "is not the member that the cluster lists")
        return status

    # -- probes -------------------------------------------------------------------------------

    async def _find_serving(self, left: float) -> None:
        """Probes all endpoints together, and waits until one serves or all have answered.

        Concurrent callers share the search. Half of the time that is `left` remains for the call.
        """
        if self._search is None or self._search.done():
            self._search = self.loop.create_task(self._until_one_serves(), context=Context())
        await self._wait_for(self._search, min(PATIENCE_SECONDS, left / 2))
        self._has_started = True

    async def _until_one_serves(self) -> None:
        self.endpoints.doubt_reader()
        probes = set(self._probe_all(self.loop.time()))
        while probes:
            ended, probes = await asyncio.wait(probes, return_when=asyncio.FIRST_COMPLETED)
            if any(not probe.cancelled() and probe.result() for probe in ended):
                return

    async def _compare(self, status: StatusResponse, left: float) -> None:
        """Gives the other endpoints a moment to disagree with a node about the cluster.

        It does not wait for those to which that node is connected, so usually not at all.
        Concurrent callers share the wait. Half of the time that is `left` remains for the call.

        Raises:
            ConfigError: The endpoints belong to two clusters.
        """
        if self._comparison is None:
            if set(self.endpoints.addresses).difference(self._probes, self._open_links()):
                self._probe_all(self.loop.time())
            waiting = self._until_compared(status)
            self._comparison = self.loop.create_task(waiting, context=Context())
        await self._wait_for(self._comparison, left / 2)
        self.endpoints.check_one_cluster()

    async def _until_compared(self, status: StatusResponse) -> None:
        unconfirmed = self.endpoints.unconfirmed(status)
        if probes := [self._probes[each] for each in unconfirmed if each in self._probes]:
            await asyncio.wait(probes, timeout=_COMPARE_SECONDS)
        if self._comparison is asyncio.current_task():
            self._compares = False

    def _note_busy(self, endpoint: str) -> None:
        """Records that a rush has begun at an endpoint."""
        for other, link in self._links.items():
            if other != endpoint:
                link.batcher.expect_rush()
        # In a sudden rush, a leader can need more than a second to say that it is busy. Calls
        # return to it without a probe, because forwarding them would cost the cluster more.
        if endpoint in self._links and self.endpoints.has_failed(endpoint):
            with suppress(ConfigError):  # the next call raises it
                self._note_status(endpoint, self._links[endpoint].status)

    def _is_in_rush(self) -> bool:
        return any(link.batcher.was_busy for link in self._links.values())

    def _probe_if_due(self, now: float) -> None:
        if not self.endpoints.wants_probes(now):
            return
        if not self._is_in_rush() or self.endpoints.wants_probes(now - _BUSY_PROBES_LATER_SECONDS):
            self._probe_all(now)

    def _probe_all(self, now: float) -> list[asyncio.Task[bool]]:
        """Probes the endpoints in the background. Returns the probes."""
        due = [] if self._closed else self.endpoints.begin_probes(now)
        for endpoint in due:
            if endpoint not in self._probes:
                probe = self._probe(endpoint)
                self._probes[endpoint] = self.loop.create_task(probe, context=Context())
        return [self._probes[endpoint] for endpoint in due]

    async def _probe(self, endpoint: str) -> bool:
        """Records the status of a node, and returns whether it serves."""
        try:
            try:
                status = await self.status(endpoint, CONNECT_SECONDS)
            except (NamestoreError, NoAnswer) as failure:
                if not self._is_only_late(endpoint, failure):
                    self.endpoints.note_failure(endpoint, self.loop.time())
                return False
            self._note_status(endpoint, status)
        except ConfigError as error:
            _log.warning("endpoint.foreign %s", error)
            return False
        finally:
            del self._probes[endpoint]
        return not status.not_serving


def _is_timeout(failure: Failure) -> bool:
    return isinstance(failure, NoAnswer) and failure.silence is Silence.TIMED_OUT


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
