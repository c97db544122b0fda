"""A node over an engine in memory, a clock, and calls without gRPC."""

from dataclasses import replace
from typing import Any

import grpc
import pytest
from google.protobuf.message import Message

from namestore.server.config import LimitsConfig, dev_config
from namestore.server.service.node import Node
from tests.support.fake_engine import FakeEngine
from tests.support.trusting_node import TrustingNode


class Clock:
    """A clock that moves only when a test changes `now`."""

    now = 1000.5

    def __call__(self) -> float:
        return self.now


class Aborted(Exception):
    """Ends a call. Its argument is the status code."""


class Call:
    """A call with these messages, as gRPC hands it to its handler."""

    def __init__(self, *messages: Message) -> None:
        self.metadata: Any = ()
        self.incoming = [message.SerializeToString() for message in messages]

    def invocation_metadata(self) -> Any:
        return self.metadata

    def peer(self) -> str:
        return "ipv4:10.0.0.1:1"

    def add_done_callback(self, callback: Any) -> None:
        callback(self)

    def time_remaining(self) -> None:
        return None

    async def send_initial_metadata(self, metadata: Any) -> None:
        del metadata

    async def abort(self, code: grpc.StatusCode, details: str, trailing_metadata: Any) -> None:
        del details, trailing_metadata
        raise Aborted(code.value[0])

    async def read(self) -> Any:
        return self.incoming.pop(0) if self.incoming else grpc.aio.EOF


def node_with(fake: FakeEngine, clock: Clock | None = None, **limits: int) -> Node:
    """Returns a node with these limits. Its clock stands still unless the test moves it."""
    config = replace(dev_config("unused"), limits=LimitsConfig(**limits))
    return TrustingNode(fake, config, "dev", clock=clock or Clock())


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def fake() -> FakeEngine:
    return FakeEngine()


@pytest.fixture
def node(fake: FakeEngine) -> Node:
    return TrustingNode(fake, dev_config("unused"), "dev")
