"""Calls to a node in this process, with the interface of a network connection.

The node runs on the background event loop of the process; callers can use any loop.

Invariant: the node is only called on its own loop, and each receiver on the loop of its caller.
"""

import asyncio
import atexit
import threading
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import aclosing, suppress
from copy import copy
from typing import Any, Protocol

from google.protobuf.message import Message

from namestore.api.methods import SESSION, Method
from namestore.client.portal import portal
from namestore.client.transport.interfaces import Failure, NoAnswer, Receiver, Silence
from namestore.errors import ClientMisuse, NamestoreError
from namestore.v1 import session_pb2

# Timeout for the start of a streaming call, if the caller has none.
_STREAM_BEGINS_SECONDS = 5.0
_CALLS_END_SECONDS = 5.0
# Longer than a node takes to stop.
_STOP_SECONDS_MAX = 16.0


class SessionStream(Protocol):
    """A session as the node sees it. Messages are bytes."""

    async def read(self) -> bytes:
        """Returns the next message."""
        ...

    async def write(self, message: bytes) -> None:
        """Sends an answer."""
        ...


class LocalNode(Protocol):
    """A node in this process. It is called on the background event loop."""

    async def call(self, method: Method, request: Any, timeout: float) -> Message:
        """Answers a call. Raises `NamestoreError`."""
        ...

    def stream(
        self, method: Method, request: Any, timeout: float
    ) -> AsyncGenerator[Message | None]:
        """Answers a streaming call. The message None only means that the call has started."""
        ...

    async def session(self, stream: SessionStream) -> None:
        """Serves a `Session` until it is cancelled."""
        ...


class LocalNetwork:
    """A `Network` with a single node. It ignores the endpoint.

    Args:
        node: The node.
        on_stop: Stops the node. Called once, on any thread, after the last call.
        side_task: Runs on the background loop until the network stops.
    """

    def __init__(
        self,
        node: LocalNode,
        on_stop: Callable[[], None],
        side_task: Callable[[], Coroutine[Any, Any, None]] | None = None,
    ) -> None:
        self.node = node
        self.loop = portal().loop
        self.tasks: set[asyncio.Task[None]] = set()
        self._on_stop = on_stop
        self._connections: set[_LocalConnection] = set()
        self._failure: NamestoreError | None = None
        self._lock = threading.Lock()
        self._is_stopping = False
        self._stopped = threading.Event()
        # Stop the node properly when the process ends.
        atexit.register(self.stop)
        if side_task is not None:
            self.loop.call_soon_threadsafe(lambda: self.start(side_task()))

    async def connect(self, endpoint: str) -> _LocalConnection:
        """See `Network`. If the node has failed, it raises the node's error."""
        if self._failure is not None:
            raise copy(self._failure)  # each caller raises its own
        if self._is_stopping:
            raise ClientMisuse("this registry is closed; open it again")
        for old in list(self._connections):
            if old.loop.is_closed():  # its application calls `asyncio.run` repeatedly
                self._connections.discard(old)
                for call in list(old.calls):
                    call.cancel()
        connection = _LocalConnection(self, endpoint)
        self._connections.add(connection)
        return connection

    async def close(self) -> None:
        """See `Network`. Stops the node, even if the caller is cancelled meanwhile."""
        await asyncio.to_thread(self.stop)

    def fail(self, error: NamestoreError) -> None:
        """Ends all calls with `error`, because the node has failed. Any thread can call it."""
        self._failure = error
        for connection in list(self._connections):
            with suppress(RuntimeError):  # its loop has ended
                connection.loop.call_soon_threadsafe(connection.end, error.message, error)

    def stop(self) -> None:
        """Stops the node and waits for its end. Not allowed on the background loop."""
        with self._lock:
            is_first, self._is_stopping = not self._is_stopping, True
        if is_first:
            try:
                ending = asyncio.run_coroutine_threadsafe(self._end_tasks(), self.loop)
                with suppress(TimeoutError):
                    ending.result(_CALLS_END_SECONDS)
                self._on_stop()
            finally:
                atexit.unregister(self.stop)
                self._stopped.set()
        else:
            self._stopped.wait(_STOP_SECONDS_MAX)

    def start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Runs a coroutine on the background loop. It is cancelled when the network stops."""
        task = self.loop.create_task(work)
        self.tasks.add(task)
        task.add_done_callback(self.tasks.discard)
        return task

    async def _end_tasks(self) -> None:
        tasks = list(self.tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class _LocalConnection:
    """See `GrpcConnection`."""

    def __init__(self, network: LocalNetwork, endpoint: str) -> None:
        self.network, self.endpoint = network, endpoint
        self.loop = asyncio.get_running_loop()
        self.calls: set[_LocalCall] = set()
        self.is_closed = False

    def begin(self, method: Method, receiver: Receiver, timeout: float | None = None) -> _LocalCall:
        """See `GrpcConnection`."""
        if self.is_closed:
            raise NoAnswer(self.endpoint, Silence.UNSENT, "the registry is closed")
        call = _LocalCall(self, method, receiver, timeout)
        self.calls.add(call)
        return call

    async def renew_token(self, timeout: float) -> None:
        """See `GrpcConnection`."""

    def drain(self) -> None:
        """See `GrpcConnection`."""
        self.is_closed = True

    def close(self) -> None:
        """See `GrpcConnection`."""
        self.end("the client was closed")

    def end(self, why: str, error: NamestoreError | None = None) -> None:
        """Ends all calls. If there is an error, reads fail with it."""
        self.is_closed = True
        for call in list(self.calls):
            lost = NoAnswer(self.endpoint, Silence.LOST, why)
            call.end(lost if error is None or call.method.writes else copy(error))
            call.cancel()


class _LocalCall:
    """See `GrpcCall`."""

    def __init__(
        self,
        connection: _LocalConnection,
        method: Method,
        receiver: Receiver,
        timeout: float | None,
    ) -> None:
        self._connection, self.method, self._timeout = connection, method, timeout
        self._receiver: Receiver | None = receiver
        self._there, self._here = connection.network.loop, connection.loop
        # These belong to the node's loop.
        self._task: asyncio.Task[None] | None = None
        self._may_send = asyncio.Event()
        self._may_send.set()
        self._messages: asyncio.Queue[bytes] = asyncio.Queue()

    def send(self, message: Message) -> None:
        """See `GrpcCall`."""
        if self.method is SESSION:
            _on(self._there, self._receive_request, message.SerializeToString())
        elif self.method.streams:
            _on(self._there, self._begin, self._stream, message)
        else:
            _on(self._there, self._begin, self._answer, message)

    def finish(self) -> None:
        """See `GrpcCall`."""

    def cancel(self) -> None:
        """See `GrpcCall`."""
        self._receiver = None
        self._connection.calls.discard(self)
        with suppress(RuntimeError):  # the loop has ended, and every call with it
            _on(self._there, self._cancel)

    def pause(self) -> None:
        """See `GrpcCall`."""
        _on(self._there, self._may_send.clear)

    def resume(self) -> None:
        """See `GrpcCall`."""
        _on(self._there, self._may_send.set)

    def end(self, failure: Failure | None) -> None:
        """Tells the receiver that the call has ended, on the receiver's loop."""
        receiver, self._receiver = self._receiver, None
        self._connection.calls.discard(self)
        if receiver is not None:
            receiver.ended(failure)

    # -- on the node's loop -------------------------------------------------------------------

    async def read(self) -> bytes:
        """See `SessionStream`."""
        return await self._messages.get()

    async def write(self, message: bytes) -> None:
        """See `SessionStream`."""
        self._deliver(session_pb2.SessionResponse.FromString(message))

    def _receive_request(self, message: bytes) -> None:
        self._messages.put_nowait(message)
        if self._task is None:
            self._begin(self._connection.network.node.session, self)

    def _begin(self, work: Callable[..., Coroutine[Any, Any, None]], *args: Any) -> None:
        self._task = self._connection.network.start(work(*args))
        self._task.add_done_callback(self._report)

    def _cancel(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _report(self, task: asyncio.Task[None]) -> None:
        """Tells the caller how the call ended, also if it was cancelled before its first step."""
        failure: Failure | None = None
        endpoint = self._connection.endpoint
        if task.cancelled():
            failure = NoAnswer(endpoint, Silence.LOST, "the registry was closed during the call")
        elif isinstance(error := task.exception(), NamestoreError):
            failure = error
        elif isinstance(error, TimeoutError):
            failure = NoAnswer(endpoint, Silence.TIMED_OUT, "does not answer in time")
        elif error is not None:
            failure = NoAnswer(endpoint, Silence.LOST, f"the registry failed: {error!r}")
            failure.__cause__ = error
        self._back(self.end, failure)

    async def _answer(self, request: Message) -> None:
        node, timeout = self._connection.network.node, self._timeout or _STREAM_BEGINS_SECONDS
        self._deliver(await node.call(self.method, request, timeout))

    async def _stream(self, request: Message) -> None:
        node = self._connection.network.node
        async with aclosing(node.stream(self.method, request, _STREAM_BEGINS_SECONDS)) as messages:
            async for message in messages:
                if message is not None:
                    self._deliver(message)
                await self._may_send.wait()

    def _deliver(self, message: Message) -> None:
        self._back(self._receive, message)

    def _receive(self, message: Message) -> None:
        if self._receiver is not None:
            self._receiver.received(message)

    def _back(self, call: Callable[..., None], *args: Any) -> None:
        with suppress(RuntimeError):  # the caller's loop has ended
            _on(self._here, call, *args)


def _on(loop: asyncio.AbstractEventLoop, call: Callable[..., object], *args: Any) -> None:
    """Calls a function on a loop."""
    if loop is asyncio.get_running_loop():
        call(*args)
    else:
        loop.call_soon_threadsafe(call, *args)
