"""What `NameStore` shares with `names.cluster`, `names.claims` and `names.databases`.

Each of them builds requests, and gives them to the client's one `Dispatcher`. That passes a request
to the `Channel` of the running event loop, because a connection belongs to one loop.
"""

import asyncio
import os
import time
import weakref
from collections.abc import Awaitable, Sequence
from random import Random, SystemRandom
from typing import Any

from google.protobuf.message import Message

from namestore.api import methods
from namestore.client.arguments import (
    Seconds,
    checked_timeout,
)
from namestore.client.backlog import CALL_SECONDS_MAX, Backlog
from namestore.client.transport.channel import Channel
from namestore.client.transport.endpoints import Endpoints
from namestore.client.transport.freshness import SeenRevision
from namestore.client.transport.interfaces import Network
from namestore.client.transport.score import DEFAULT_WEIGHTS, Weights
from namestore.errors import (
    ClientMisuse,
)

_SETTLED_POLL_SECONDS = 0.005


class Dispatcher:
    """The settings and the channels of one client. `namestore.NameStore` describes the settings.

    The connections close when this object is garbage-collected. So `NameStore(…).cluster` keeps
    working although nothing refers to its client.

    Args:
        random: For pauses, suggestions and the choice of nodes. None: that of the operating system.

    Attributes:
        timeout: The seconds that a call may take unless it has its own timeout.
        backlogs: The claims that `settle_soon` has yet to settle, by process and database.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        network: Network,
        timeout: Seconds,
        weights: Weights = DEFAULT_WEIGHTS,
        discover: bool = False,
        wait_for_settle: bool = True,
        *,
        random: Random | None = None,
    ) -> None:
        self.addresses = tuple(addresses)
        self.timeout = checked_timeout(timeout)
        self.waits_for_settle = wait_for_settle
        self.backlogs: dict[tuple[int, str], Backlog] = {}
        self.random = random or SystemRandom()  # forked children must not draw the same numbers
        self._weights, self._discover = weights, discover
        self._network = network
        self._seen = SeenRevision()
        self._channels: dict[asyncio.AbstractEventLoop, Channel] = {}
        self._latest: Channel | None = None
        self._closed = False
        weakref.finalize(self, _close_all, self._channels).atexit = False

    def __reduce__(self) -> tuple[Any, ...]:
        """Supports pickling. A client in another process opens its own connections."""
        options = self._weights, self._discover, self.waits_for_settle
        return type(self), (self.addresses, self._network, self.timeout, *options)

    def call(self, request: Message, seconds: float) -> Awaitable[Any]:
        """Calls the rpc that takes this type of request."""
        return self.channel().call(methods.METHODS[type(request)], request, seconds)

    def channel(self) -> Channel:
        """Returns the channel of the running event loop."""
        loop, latest = asyncio.get_running_loop(), self._latest
        if latest is not None and latest.loop is loop:
            return latest
        if self._closed:
            raise ClientMisuse("this client is closed; create another NameStore")
        for each in list(self._channels):  # other threads can change it meanwhile
            if each.is_closed():
                self._channels.pop(each, None)
        channel = self._channels.get(loop)
        if channel is None:
            endpoints = Endpoints(self.addresses, self.random, self._weights, self._discover)
            channel = self._channels[loop] = self._new_channel(endpoints)
        self._latest = channel
        return channel

    def _new_channel(self, endpoints: Endpoints) -> Channel:
        return Channel(endpoints, self._network, self.random, self._seen)

    def seconds(self, timeout: Seconds | None, usual: float | None = None) -> float:
        """Returns `timeout` in seconds, or a default if it is None."""
        if timeout is None:
            return self.timeout if usual is None else usual
        return checked_timeout(timeout)

    async def close(self) -> None:
        """Closes the connections; see `namestore.NameStore.close`."""
        own = [each for (pid, _), each in self.backlogs.copy().items() if pid == os.getpid()]
        until = time.monotonic() + CALL_SECONDS_MAX
        try:
            while any(each.is_busy for each in own) and time.monotonic() < until:  # noqa: ASYNC110
                await asyncio.sleep(_SETTLED_POLL_SECONDS)  # another thread does the work
        finally:
            self._closed = True
            _close_all(self._channels)
            await self._network.close()


def _close_all(channels: dict[asyncio.AbstractEventLoop, Channel]) -> None:
    """Closes the channels of a client, each on its own loop. Any thread can call it."""
    for loop, channel in list(channels.items()):
        if channel.process != os.getpid() or loop.is_closed():
            continue  # the loop belongs to this process's parent, or has ended
        if loop.is_running() and not _runs_here(loop):
            loop.call_soon_threadsafe(channel.close)
        else:
            channel.close()


def _runs_here(loop: asyncio.AbstractEventLoop) -> bool:
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False
