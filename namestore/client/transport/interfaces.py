"""What the transport needs of a connection, and how an attempt can fail.

A `Network` makes connections. There are three: `Http2Network`, `local`, and the simulation's.

Invariants: a call ends exactly once, with a message or a failure, and no later than its connection.
A failure is a `NamestoreError` if it comes from a namestore server, and otherwise a `NoAnswer`.
"""

import asyncio
from enum import Enum, auto
from typing import Any, Protocol

from google.protobuf.message import Message

from namestore import errors
from namestore.api.methods import Method

# Timeout for connecting to an address. If a host has several, each gets half of it.
CONNECT_SECONDS = 2.0


class Silence(Enum):
    """Why an attempt has no answer from a namestore server."""

    LOST = auto()  # the connection broke; the request may have been applied
    UNSENT = auto()  # the request was not sent
    TIMED_OUT = auto()  # no answer in time
    FOREIGN = auto()  # another kind of server answered
    NO_ROUTE = auto()  # HTTP status 404: another kind of server, or a proxy without a ready node


class NoAnswer(Exception):
    """No namestore server answered. Applications never see this exception."""

    def __init__(self, endpoint: str, silence: Silence, detail: str) -> None:
        super().__init__(f"{endpoint}: {detail}")
        self.endpoint = endpoint
        self.silence = silence
        self.detail = detail


Failure = errors.NamestoreError | NoAnswer


class Receiver(Protocol):
    """Receives the answers to a call, on the connection's event loop."""

    def received(self, message: Any) -> None:
        """Handles a message of the call's response type."""
        ...

    def ended(self, failure: Failure | None) -> None:
        """Handles the end of the call. Called once. None: the status is OK."""
        ...


class GrpcCall(Protocol):
    """A call in progress. After its end, the methods do nothing."""

    def send(self, message: Message) -> None:
        """Sends a request message."""
        ...

    def finish(self) -> None:
        """Ends the requests; answers can still arrive."""
        ...

    def cancel(self) -> None:
        """Ends the call. Its receiver gets no more messages."""
        ...

    def pause(self) -> None:
        """Makes the server pause, at the latest when the flow-control window is full."""
        ...

    def resume(self) -> None:
        """Makes the server continue."""
        ...


class GrpcConnection(Protocol):
    """A connection to an endpoint for any number of calls. Belongs to one event loop."""

    @property
    def is_closed(self) -> bool:
        """True if no more calls can begin."""
        ...

    def begin(self, method: Method, receiver: Receiver, timeout: float | None = None) -> GrpcCall:
        """Begins a call.

        Args:
            method: The method to call.
            receiver: Receives the answers.
            timeout: Seconds, after which the server may give up. None: no limit.

        Raises:
            NoAnswer: The connection is closed; nothing was sent.
        """
        ...

    async def renew_token(self, timeout: float) -> None:
        """Gets the caller's current token for later calls. Waits at most `timeout` seconds."""
        ...

    def drain(self) -> None:
        """Refuses new calls, and ends the connection after the calls in progress."""
        ...

    def close(self) -> None:
        """Ends the connection and its calls."""
        ...


class Network(Protocol):
    """Makes connections."""

    async def connect(self, endpoint: str) -> GrpcConnection:
        """Connects to host:port. Raises `NoAnswer`."""
        ...

    async def close(self) -> None:
        """Frees resources other than the connections."""
        ...


class _UnaryAnswer:
    """Receives the answer to a unary call."""

    def __init__(self, endpoint: str, future: asyncio.Future[Any]) -> None:
        self._endpoint, self._future = endpoint, future
        self._message: Any = None

    def received(self, message: Any) -> None:
        """See `Receiver`."""
        self._message = message

    def ended(self, failure: Failure | None) -> None:
        """See `Receiver`."""
        if self._future.done():
            return
        if failure is None and self._message is None:
            failure = NoAnswer(self._endpoint, Silence.LOST, "ended the call without an answer")
        if failure is not None:
            self._future.set_exception(failure)
        else:
            self._future.set_result(self._message)


async def unary(
    connection: GrpcConnection,
    endpoint: str,
    method: Method,
    request: Message,
    timeout: float,
) -> Any:
    """Makes a call with one request and one answer, and returns the answer.

    Raises:
        NamestoreError: The server's error.
        NoAnswer: There was no answer within `timeout` seconds, or the connection broke.
    """
    loop = asyncio.get_running_loop()
    future: asyncio.Future[Any] = loop.create_future()
    answer = _UnaryAnswer(endpoint, future)
    call = connection.begin(method, answer, timeout)
    # `asyncio.timeout` would discard an answer that has arrived if the loop was blocked until now.
    timer = loop.call_later(
        timeout, answer.ended, NoAnswer(endpoint, Silence.TIMED_OUT, "does not answer in time")
    )
    try:
        call.send(request)
        call.finish()
        return await future
    finally:
        timer.cancel()
        if not loop.is_closed():  # otherwise, this task is destroyed after its event loop
            call.cancel()
