"""Sends concurrent small calls to an endpoint in batches, over one `Session` stream.

A single call is sent at once. While batches are in progress, new calls wait briefly for the next
batch, so batches grow with the load. Writes, linearizable reads and stale reads have separate
queues, because stale reads may be answered even without a majority. Batches are measured in names,
like the window of the session.

In a rush, each queue sends only what its `Window` allows, and the newest calls first. A call that
has waited until an answer is unlikely to come in time fails as `Overloaded`, without being sent.

An attempt has a *patience*: if the node is silent for that long, the channel tries another one.
Each answer to a call of the same queue starts that time anew, and so does the node's report of
progress. A copy of the call at another node would only add to the load.

Invariant: every call ends exactly once: with its answer, at its deadline, or with the stream. If it
was not sent, the failure says so (`Silence.UNSENT`).
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextvars import Context
from copy import copy
from dataclasses import asdict, dataclass
from itertools import repeat
from math import inf
from typing import Any

from google.protobuf.message import Message

from namestore.api.columns import ttl_fields
from namestore.api.errors import error_from_call_error
from namestore.api.methods import SESSION, SETTLE, Method
from namestore.client.arguments import PERMANENT
from namestore.client.transport.freshness import (
    SeenRevision,
    bounds_of,
    follows_seen,
    is_stale,
    with_min_revision,
)
from namestore.client.transport.interfaces import (
    Failure,
    GrpcCall,
    GrpcConnection,
    NoAnswer,
    Silence,
)
from namestore.client.transport.retry import blames_endpoint, patience_in_rush, reserve_of
from namestore.client.transport.window import Window
from namestore.client.values.conversion import time_from_ms, value
from namestore.client.values.names import (
    LookupResult,
    NameRecord,
    granted_from,
    lookup_result_from,
    register_result_from,
)
from namestore.errors import AccessDenied, OutcomeUnknown, Overloaded, Unavailable
from namestore.v1 import registry_pb2 as pb
from namestore.v1 import session_pb2

_BATCH_NAMES_MAX = 500
_BATCHES_UNDER_WAY_MAX = 4
_HALF_NAMES_MIN = 128
# A batch costs as much as many calls. A batch that is much smaller than those in progress therefore
# waits for more calls.
_UNDER_WAY_PER_NAME_MAX = 4
# On a long link, the limits above would make calls wait for a part of the round trip. So if batches
# take long although all calls would fit into one, the next batch follows after a short time.
_OVERLAP_SECONDS = 0.01
_WAITING_CALLS_MAX = 100_000
# Searching for expired calls takes time for each call in progress. The next search waits this long
# for each of them, so that searches take a small share of the time.
_LOOK_SECONDS_PER_CALL = 5e-6
# Maximum number of traced calls in progress that have messages of their own. Further ones share
# messages, and the node does not know that they are traced.
_TRACED_CALLS_MAX = 16
# An endpoint that was silent for this long is considered dead, not slow.
_SILENCE_SECONDS = 1.0
# A stream that leaves a request unanswered for this long is replaced. Behind a load balancer, the
# next stream can reach another node.
_STUCK_SECONDS = 3.0
# If a node's last message said that it is busy, a rush is assumed to go on for this long.
_BUSY_SECONDS = 10.0
# The same if no call is in progress. The burst may be over; if not, the node will say so again.
_BUSY_SECONDS_IDLE = 2.0
# The two ends of a queue.
_OLDEST, _NEWEST = 0, -1
# Stands in for a call that has ended, or to which the answer does not fit.
_NOT_A_REGISTER = "", "", b"", b""


@value
class Registration:
    """A registration. The answer is a `RegisterResult`.

    Attributes:
        ttl_ms: Milliseconds, `PERMANENT`, or 0 for the policy's default.
    """

    name: str
    owner: str
    payload: bytes
    request_id: bytes
    ttl_ms: int
    override: bool = False

    @property
    def fits_columns(self) -> bool:
        """True if the columns of a session have all fields that are set."""
        return not self.override

    def message(self) -> pb.RegisterRequest:
        """Returns the registration with all its fields, for an item of a session."""
        fields = asdict(self)
        ttl_ms = fields.pop("ttl_ms")
        return pb.RegisterRequest(**fields, **ttl_fields(ttl_ms))


@value
class Lookup:
    """A look-up. The answer is a `LookupResult`.

    Attributes:
        max_staleness: Seconds. None: no limit.
        min_revision: None: the highest revision that the client has seen when it is sent.
    """

    name: str
    stale: bool
    max_staleness: float | None = None
    min_revision: int | None = None


# Other requests and their answers are protobuf messages.
Request = Registration | Lookup | Message


class _Queue:
    """Calls of one kind.

    Attributes:
        waiting: The calls that were not sent yet.
        waiting_names: The number of names in them.
        batches: The number of batches in progress.
        owed: The number of names in their unanswered calls.
        sent_at: When the last batch was sent.
        progress_at: When the node last answered one of these calls, or reported progress.
        window: Limits `owed`.
    """

    __slots__ = ("batches", "owed", "progress_at", "sent_at", "waiting", "waiting_names", "window")

    def __init__(self) -> None:
        self.waiting: deque[_QueuedCall] = deque()
        self.waiting_names = self.batches = self.owed = 0
        self.sent_at = self.progress_at = -inf
        self.window = Window()

    def remove(self, end: int) -> _QueuedCall:
        """Removes and returns the `_OLDEST` or the `_NEWEST` waiting call."""
        entry = self.waiting.pop() if end == _NEWEST else self.waiting.popleft()
        self.waiting_names -= entry.names
        return entry

    @property
    def ready_names(self) -> int:
        """The waiting names for which the window has room. The first call may exceed that room."""
        room = self.window.names - self.owed
        if room <= 0 or not self.waiting:
            return 0
        return min(self.waiting_names, max(room, self.waiting[0].names))

    @property
    def may_send(self) -> bool:
        """True if a batch can be sent now."""
        waiting = self.ready_names
        return waiting > 0 and (
            not self.batches
            or (
                self.batches < _BATCHES_UNDER_WAY_MAX
                and self.owed <= _UNDER_WAY_PER_NAME_MAX * waiting
            )
        )

    @property
    def may_overlap(self) -> bool:
        """True if calls wait because of distance rather than load."""
        if not self.waiting or not self.window.is_far:
            return False
        return self.owed + self.waiting_names <= min(_BATCH_NAMES_MAX, self.window.names)


class _SentCalls:
    """Calls that were sent together.

    Attributes:
        owed: The number of names in the unanswered ones.
        in_progress: The number of names that the queue had in progress once they were sent.
    """

    __slots__ = ("in_progress", "owed", "queue", "sent_at")

    def __init__(self, queue: _Queue, owed: int, sent_at: float) -> None:
        self.queue, self.owed, self.sent_at = queue, owed, sent_at
        self.in_progress = queue.owed + owed


@dataclass(slots=True)
class Timing:
    """The time limits of an attempt, in seconds and by the loop's clock.

    Attributes:
        began: When the attempt began.
        patience: How long the node may be silent.
        deadline: When the whole call ends.
        timeout: How long the whole call may take.
    """

    began: float
    patience: float
    deadline: float
    timeout: float

    def has_only_reserve(self, now: float) -> bool:
        """True if a busy node might not answer in time, so that the outcome would be unknown."""
        return self.deadline - now < reserve_of(self.timeout)

    def ends_at(self, progress_at: float, *, is_busy: bool) -> float:
        """Returns when the attempt fails if the node makes no progress after `progress_at`."""
        patience = self.patience
        if is_busy:  # the node may have said so only after the attempt began
            patience = max(patience, patience_in_rush(self.timeout))
        elif progress_at <= self.began:
            return self.began + patience
        return min(max(self.began, progress_at) + patience, self.deadline)


class _QueuedCall:
    """A call: its request, the future for its answer, its time limits, and its number of names."""

    __slots__ = ("batch", "future", "method", "names", "request", "timing")

    def __init__(
        self, method: Method, request: Request, future: asyncio.Future[Any], timing: Timing
    ) -> None:
        self.method, self.request, self.future, self.timing = method, request, future, timing
        self.names = method.names_in(request)
        self.batch: _SentCalls


class Batcher:
    """Batches the calls to one endpoint. Belongs to the event loop of its connection.

    Args:
        connection: The connection to the endpoint. Calls open a stream on it if there is none.
        endpoint: For error messages.
        seen: The highest revision that the client has seen.
        on_busy: Called with the endpoint when its node begins to say that it is busy.
    """

    def __init__(
        self,
        connection: GrpcConnection,
        endpoint: str,
        seen: SeenRevision,
        on_busy: Callable[[str], None],
    ) -> None:
        self._on_busy = on_busy
        self._connection = connection
        self._seen = seen
        self._endpoint = endpoint
        self._loop = asyncio.get_running_loop()
        self._stream: GrpcCall | None = None
        # True if the server has answered on this stream.
        self._has_heard = False
        self._heard_at = -inf
        # Whether the node's last message said that it is busy, and for how long that counts.
        self._said_busy, self._busy_seconds = False, 0.0
        # When the first request since the last answer was sent. Infinite: there was none.
        self._silent_since = inf
        self._writes, self._reads = _Queue(), _Queue()
        # Behind thousands of new claims, the names of finished sign-ups would stay pending.
        self._settles = _Queue()
        # Stale reads with the default bounds, with the caller's, and with none. The last never wait
        # at the node, so they must not wait here for others that do.
        self._stale_reads, self._bounded_reads, self._any_reads = _Queue(), _Queue(), _Queue()
        # Only counts traced calls; they are sent at once and never wait here.
        self._traced = _Queue()
        self._queues = (
            self._settles,
            self._writes,
            self._reads,
            self._stale_reads,
            self._bounded_reads,
            self._any_reads,
            self._traced,
        )
        self._sent: dict[int, _QueuedCall] = {}
        self._number = 0
        self._flushes = self._flushes_later = False
        # One timer for all calls, because most are answered long before their deadline.
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = inf

    @property
    def is_busy(self) -> bool:
        """True if the node has just said that it is busy."""
        return self._said_busy and self._loop.time() < self._heard_at + _SILENCE_SECONDS

    @property
    def was_busy(self) -> bool:
        """Like `is_busy`, but the node may have been silent for some seconds since."""
        return self._said_busy and self._loop.time() < self._heard_at + self._busy_seconds

    def submit(
        self, method: Method, request: Request, timing: Timing, traceparent: str = ""
    ) -> asyncio.Future[Any]:
        """Makes a call and returns a future for its answer.

        The future fails with a `NamestoreError` from the server, or with a `NoAnswer`.

        Args:
            method: A method that a session can carry.
            request: Its request, with at most `SMALL_CALL_NAMES_MAX` names.
            timing: When the call fails without an answer.
            traceparent: The call's span, if it is traced; see `SessionRequest`.

        Raises:
            Overloaded: Too many calls are waiting.
        """
        queue = self._queue_for(method, request)
        if len(queue.waiting) >= _WAITING_CALLS_MAX:
            raise Overloaded(
                f"{_WAITING_CALLS_MAX} calls of this client are waiting for {self._endpoint}, "
                "which is the maximum; back off and retry"
            )
        if self._said_busy:
            self._said_busy, self._busy_seconds = self.was_busy, _BUSY_SECONDS
        future = self._loop.create_future()
        entry = _QueuedCall(method, request, future, timing)
        ends_at = timing.began + timing.patience
        if ends_at < self._timer_at:
            self._expire_at(ends_at)
        if traceparent and self._traced.batches < _TRACED_CALLS_MAX and not self.is_busy:
            self._send_entries([entry], queue, traceparent)
            return future
        queue.waiting.append(entry)
        queue.waiting_names += entry.names
        if not self._flushes:
            if queue.batches:
                self._flush_soon()
            else:
                self._flush()
        return future

    def open(self) -> GrpcCall:
        """Returns the stream, and begins one if there is none. Raises `NoAnswer`."""
        if self._stream is None:
            # An empty context, because the stream is not part of the first caller's trace.
            self._stream = Context().run(self._connection.begin, SESSION, self)
        return self._stream

    def expect_rush(self) -> None:
        """Sends few writes at first, because another node of the cluster is busy."""
        if not self._writes.batches:
            self._writes.window.start_small()

    def finish(self) -> None:
        """Ends the stream after the last answer. There must be no further calls.

        Calls that still wait fail unsent, so that the channel sends them over its new connection.
        """
        self._fail_waiting("the connection was replaced")
        if self._stream is not None:
            self._stream.finish()

    # -- `Receiver` ---------------------------------------------------------------------------

    def received(self, response: session_pb2.SessionResponse) -> None:
        """Passes the answers in a message to their calls."""
        self._has_heard, self._heard_at, self._silent_since = True, self._loop.time(), inf
        if response.busy and not self._said_busy:
            self._on_busy(self._endpoint)
        self._said_busy = response.busy
        if response.progress:
            for queue in self._queues:
                queue.progress_at = self._heard_at
        owed = len(self._sent)
        try:
            for answer in response.answers:
                self._take_answer(answer)
            for run in response.granted:
                self._take_granted(run.ids, run.granted)
            for holders in response.holders:
                self._take_holders(holders)
        except ValueError as error:  # columns of different lengths
            self.ended(NoAnswer(self._endpoint, Silence.LOST, f"sent an invalid answer ({error})"))
            self._connection.close()
        has_waiting = any(queue.waiting for queue in self._queues)
        self._busy_seconds = _BUSY_SECONDS if self._sent or has_waiting else _BUSY_SECONDS_IDLE
        if owed - len(self._sent) > 1 or has_waiting:
            # Callers often call again at once. Send these calls together.
            self._flush_soon()

    def ended(self, failure: Failure | None) -> None:
        """Fails all calls on the stream, which has ended."""
        self._stream, self._silent_since, self._said_busy = None, inf, False
        if self._timer is not None:  # it would keep this object in memory
            self._timer.cancel()
            self._timer_at = inf
        sent, self._sent = self._sent, {}
        heard, self._has_heard = self._has_heard, False
        detail = "ended the stream"
        if failure is not None:
            detail = failure.detail if isinstance(failure, NoAnswer) else failure.message
        silence = Silence.LOST
        if isinstance(failure, AccessDenied) and "proxy" not in failure.metadata:
            # If the token has expired, the server has answered all calls that it began. It did not
            # begin the others.
            silence = Silence.UNSENT
        for entry in sent.values():
            if isinstance(failure, AccessDenied) and not heard:
                _fail(entry, copy(failure))  # each caller raises its own
            else:
                _fail(entry, NoAnswer(self._endpoint, silence, detail))
        for queue in self._queues:
            queue.batches = queue.owed = 0
        self._fail_waiting(detail)

    def _fail_waiting(self, detail: str) -> None:
        for queue in self._queues:
            waiting, queue.waiting = queue.waiting, deque()
            queue.waiting_names = 0
            for entry in waiting:
                _fail(entry, NoAnswer(self._endpoint, Silence.UNSENT, detail))

    # -- sending ------------------------------------------------------------------------------

    def _queue_for(self, method: Method, request: Request) -> _Queue:
        if method.writes:
            return self._settles if method is SETTLE else self._writes
        if not is_stale(request):
            return self._reads
        max_staleness, min_revision = bounds_of(request)
        if max_staleness is not None or min_revision:
            return self._bounded_reads
        return self._stale_reads if min_revision is None else self._any_reads

    def _flush_soon(self) -> None:
        if not self._flushes:
            self._flushes = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flushes = False
        for queue in self._queues:
            while queue.may_send:
                self._send(queue)
            if queue.may_overlap:
                self._overlap(queue)

    def _overlap(self, queue: _Queue) -> None:
        """Sends the waiting calls once the last batch is old enough."""
        due_at = queue.sent_at + _OVERLAP_SECONDS
        # Event loops can run a timer up to a millisecond early.
        while queue.ready_names and self._loop.time() >= due_at - 0.001:
            self._send(queue)
        if queue.waiting and not self._flushes_later:
            self._flushes_later = True
            self._loop.call_at(due_at, self._flush_late, context=Context())

    def _flush_late(self) -> None:
        self._flushes_later = False
        self._flush_soon()

    def _send(self, queue: _Queue) -> None:
        """Sends one batch."""
        names_max = min(_BATCH_NAMES_MAX, queue.ready_names)
        if not queue.waiting[0].method.writes:
            # Reads are sent in halves: while the server answers one half, the callers of the other
            # half send their next calls. For writes this does not pay, because each batch is a log
            # entry.
            half = (queue.waiting_names + queue.owed + 1) // 2
            names_max = min(names_max, max(_HALF_NAMES_MIN, half))
        entries = self._next_calls(queue, names_max)
        if queue is self._bounded_reads:
            for alike in _by_bounds(entries):
                self._send_entries(alike, queue)
        elif entries:
            self._send_entries(entries, queue)

    def _next_calls(self, queue: _Queue, names_max: int) -> list[_QueuedCall]:
        """Removes the calls for one batch: at most this many names, or else a single call.

        A busy node gets the newest calls, which have the most time left. In a long rush, the oldest
        call is always about to reach its reserve. With a timeout of two seconds, most answers would
        then come too late. Settles keep their order, because the oldest block a name the longest.

        Calls that have only their reserve left are not sent to a busy node, and fail.
        """
        waiting, now, is_busy = queue.waiting, self._loop.time(), self.was_busy
        while is_busy and waiting and waiting[0].timing.has_only_reserve(now):
            self._fail_unsent(queue.remove(_OLDEST), queue, now)

        end = _NEWEST if is_busy and queue is not self._settles else _OLDEST
        entries: list[_QueuedCall] = []
        names = 0
        while waiting and (not entries or names + waiting[end].names <= names_max):
            entry = queue.remove(end)
            if is_busy and entry.timing.has_only_reserve(now):  # its timeout is a short one
                self._fail_unsent(entry, queue, now)
            if not entry.future.done():
                names += entry.names
                entries.append(entry)
        return entries

    def _fail_unsent(self, entry: _QueuedCall, queue: _Queue, now: float) -> None:
        """Fails a waiting call. A silent node is not overloaded: callers must see an outage."""
        if now < queue.progress_at + _SILENCE_SECONDS:
            reason = f"{self._endpoint} is too busy to answer in time, so the call was not sent"
            _fail(entry, Overloaded(f"{reason}; back off and retry"))
        else:
            _fail(entry, NoAnswer(self._endpoint, Silence.UNSENT, "does not answer"))

    def _send_entries(
        self, entries: Sequence[_QueuedCall], queue: _Queue, traceparent: str = ""
    ) -> None:
        """Sends calls of a queue in one message."""
        try:
            stream = self.open()
        except NoAnswer as failure:
            queue.waiting.extendleft(reversed(entries))
            self.ended(failure)
            return
        # Traced calls are counted separately, so that others do not wait for them.
        counted = self._traced if traceparent else queue
        now = counted.sent_at = self._loop.time()
        batch = _SentCalls(counted, sum([entry.names for entry in entries]), now)
        counted.batches += 1
        counted.owed += batch.owed
        first = self._number + 1
        self._number += len(entries)
        self._sent.update(zip(range(first, self._number + 1), entries, strict=True))
        for entry in entries:
            entry.batch = batch
        self._silent_since = min(self._silent_since, now)
        since, is_busy = queue.progress_at, self.was_busy
        ends_at = max([entry.timing.ends_at(since, is_busy=is_busy) for entry in entries])
        deadline = max([entry.timing.deadline for entry in entries])
        message = _message(entries, first, _timeout_ms(ends_at - now), self._seen.revision)
        message.queuing_timeout_ms = _timeout_ms(deadline - now)
        if traceparent:
            message.traceparent = traceparent
        stream.send(message)

    # -- answers ------------------------------------------------------------------------------

    def _take(self, number: int, failure: Failure | None = None) -> _QueuedCall | None:
        """Ends a sent call, and learns from it. Returns the call, or None if it was cancelled."""
        entry = self._sent.pop(number, None)
        if entry is None:
            return None
        batch, queue = entry.batch, entry.batch.queue
        batch.owed -= entry.names
        queue.owed -= entry.names
        # A node without a leader answers, too, but only with errors.
        if failure is None or not blames_endpoint(failure):
            queue.progress_at = self._heard_at
        if not batch.owed:
            queue.batches -= 1
            if self._shows_speed(failure):
                now = self._loop.time()
                took = now - batch.sent_at
                queue.window.note_batch(now, took, batch.in_progress, is_busy=self._said_busy)
        return None if entry.future.done() else entry

    def _shows_speed(self, failure: Failure | None) -> bool:
        """True if the time of a call with this result says how much the node can take."""
        if isinstance(failure, (NoAnswer, OutcomeUnknown)):
            return self._said_busy  # otherwise, the node may have stopped
        return not isinstance(failure, Unavailable)  # it refuses calls faster than it decides them

    def _take_answer(self, answer: session_pb2.SessionResponse.Answer) -> None:
        kind = answer.WhichOneof("answer")
        error = error_from_call_error(answer.error) if kind == "error" else None
        entry = self._take(answer.id, error)
        if entry is None:
            return
        request = entry.request
        if error is not None:
            _fail(entry, error)
        elif kind == "register" and isinstance(request, Registration):
            result = register_result_from(request.name, answer.register, request.request_id)
            entry.future.set_result(result)
        elif kind == "lookup" and isinstance(request, Lookup):
            entry.future.set_result(lookup_result_from(request.name, answer.lookup))
        elif isinstance(request, Message) and kind == entry.method.call:
            entry.future.set_result(getattr(answer, kind))
        else:
            self._fail_unfit(entry)

    def _take_granted(self, numbers: Iterable[int], granted: pb.GrantedInOrder) -> None:
        numbers = list(numbers)
        asked = [
            (each.name, each.owner, each.payload, each.request_id)
            if (entry := self._sent.get(number)) and type(each := entry.request) is Registration
            else _NOT_A_REGISTER
            for number in numbers
        ]
        for number, result in zip(numbers, granted_from(asked, granted), strict=True):
            entry = self._take(number)
            if entry is None:
                continue
            if type(entry.request) is Registration:
                entry.future.set_result(result)
            else:
                self._fail_unfit(entry)

    def _take_holders(self, holders: session_pb2.SessionResponse.Holders) -> None:
        revision, count = holders.revision, len(holders.ids)
        columns = zip(
            holders.ids,
            holders.create_revisions,
            holders.owners,
            holders.create_times_ms,
            holders.payloads or repeat(b"", count),
            holders.names or repeat("", count),
            holders.display_names or repeat("", count),
            strict=True,
        )
        for number, since, owner, time_ms, payload, name, shown in columns:
            entry = self._take(number)
            if entry is None:
                continue
            if type(entry.request) is Lookup:
                asked, record = entry.request.name, None
                if since:
                    name, created = name or asked, time_from_ms(time_ms)
                    record = NameRecord(
                        name, shown or name, owner, payload, since, since, created, None
                    )
                entry.future.set_result(LookupResult(asked, record, None, revision))
            else:
                self._fail_unfit(entry)

    def _fail_unfit(self, entry: _QueuedCall) -> None:
        _fail(entry, NoAnswer(self._endpoint, Silence.LOST, "the answer cannot be decoded"))

    # -- deadlines ----------------------------------------------------------------------------

    def _expire_at(self, when: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = when
        self._timer = self._loop.call_at(when, self._expire, context=Context())

    def _expire(self) -> None:
        """Fails the calls that have reached their deadline, or the end of their patience."""
        now, earliest = self._loop.time(), inf
        calls = len(self._sent) + sum(len(queue.waiting) for queue in self._queues)
        self._timer_at = inf
        is_busy = self.was_busy
        # The queues in which the node was silent for the whole patience of a call. Their
        # waiting calls leave too, instead of taking its place and getting unknown outcomes.
        stalled: set[_Queue] = set()
        for number, entry in list(self._sent.items()):
            queue = entry.batch.queue
            ends_at = entry.timing.ends_at(queue.progress_at, is_busy=is_busy)
            if ends_at > now:
                earliest = min(earliest, ends_at)
            else:
                silence = NoAnswer(self._endpoint, Silence.TIMED_OUT, "does not answer in time")
                self._take(number, silence)
                _fail(entry, silence)
                if ends_at < entry.timing.deadline - 0.001:  # its patience has ended, not its time
                    stalled.add(queue)
        if self._stream is not None and now - self._silent_since >= _STUCK_SECONDS:
            self._stream.cancel()
            self.ended(NoAnswer(self._endpoint, Silence.TIMED_OUT, "does not answer in time"))
        for queue in self._queues:
            for entry in queue.waiting:
                ends_at = entry.timing.ends_at(queue.progress_at, is_busy=is_busy)
                if ends_at > now and queue not in stalled:
                    earliest = min(earliest, ends_at)
                else:
                    self._fail_unsent(entry, queue, now)
        if earliest < inf:
            self._expire_at(max(earliest, now + calls * _LOOK_SECONDS_PER_CALL))
        self._flush_soon()


def _fail(entry: _QueuedCall, failure: Failure) -> None:
    if not entry.future.done():
        entry.future.set_exception(failure)


def _timeout_ms(seconds: float) -> int:
    """Converts a timeout to a field of 32 bits, in which 0 would mean the server's default."""
    return min(max(1, int(seconds * 1000) + 1), 2**32 - 1)


def _by_bounds(entries: Iterable[_QueuedCall]) -> Iterable[list[_QueuedCall]]:
    """Groups stale reads that can share a message."""
    groups: dict[object, list[_QueuedCall]] = {}
    for entry in entries:
        groups.setdefault(bounds_of(entry.request), []).append(entry)
    return groups.values()


def _message(
    entries: Sequence[_QueuedCall], first: int, timeout_ms: int, seen_revision: int
) -> session_pb2.SessionRequest:
    """Builds a message. Look-ups and usual registrations are in columns, other calls are items."""
    message = session_pb2.SessionRequest()
    registers: dict[int, Registration] = {}
    lookups: dict[int, Lookup] = {}
    for number, entry in enumerate(entries, first):
        request = entry.request
        if type(request) is Lookup:
            lookups[number] = request
        elif type(request) is Registration and request.fits_columns:
            registers[number] = request
        else:
            item: Any = {entry.method.call: _item(entry, seen_revision)}
            message.items.add(id=number, timeout_ms=timeout_ms, **item)
    if registers:
        message.registers.timeout_ms = timeout_ms
        _fill_registers(message.registers, registers)
    if lookups:
        message.lookups.timeout_ms = timeout_ms
        _fill_lookups(message.lookups, lookups, seen_revision)
    return message


def _item(entry: _QueuedCall, seen_revision: int) -> Any:
    """Returns the message that a unary call would send."""
    request = entry.request
    if isinstance(request, Registration):
        return request.message()
    if entry.method.writes or not follows_seen(request):
        return request
    return with_min_revision(request, seen_revision)


def _fill_registers(
    columns: session_pb2.SessionRequest.Registers, by_id: dict[int, Registration]
) -> None:
    registers = by_id.values()
    columns.ids.extend(by_id)
    columns.names.extend([each.name for each in registers])
    columns.owners.extend([each.owner for each in registers])
    columns.request_ids.extend([each.request_id for each in registers])
    payloads = [each.payload for each in registers]
    if any(payloads):
        columns.payloads.extend(payloads)
    ttls_ms = [each.ttl_ms for each in registers]
    if max(ttls_ms) != PERMANENT:
        columns.ttls_ms.extend(ttls_ms)


def _fill_lookups(
    columns: session_pb2.SessionRequest.Lookups, by_id: dict[int, Lookup], seen_revision: int
) -> None:
    """Fills in look-ups that differ only in their names."""
    columns.ids.extend(by_id)
    columns.names.extend([each.name for each in by_id.values()])
    like = next(iter(by_id.values()))
    if like.stale:
        columns.consistency = pb.STALE
        columns.min_revision = seen_revision if like.min_revision is None else like.min_revision
        if like.max_staleness is not None:
            columns.max_staleness.FromNanoseconds(int(like.max_staleness * 1e9))
