"""Calls of event loops, which each loop sends by itself, against a node over real gRPC."""

import asyncio
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from namestore import aio, errors
from tests.support.served_node import ServedNode, served_node

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    with served_node(tmp_path_factory.mktemp("node")) as served:
        yield served


def connections(endpoint: str) -> int:
    """How many of this process lead there."""
    port = int(endpoint.rpartition(":")[2])
    lines = Path("/proc/self/net/tcp").read_text(encoding="ascii").splitlines()[1:]
    established = [line.split()[2] for line in lines if line.split()[3] == "01"]
    return sum(int(remote.partition(":")[2], 16) == port for remote in established)


async def used(store: aio.NameStore, names: str, count: int = 20) -> list[bool]:
    """Who of so many callers at once was granted."""
    calls = (store.register(f"{names}:{number}") for number in range(count))
    return [bool(result) for result in await asyncio.gather(*calls)]


def test_one_client_serves_many_event_loops(node: ServedNode) -> None:
    store, before = aio.NameStore(node.endpoint), connections(node.endpoint)
    for turn in range(5):
        assert asyncio.run(used(store, f"turn-{turn}")) == [True] * 20
    assert connections(node.endpoint) == before
    with ThreadPoolExecutor(4) as threads:
        names = [f"thread-{number}" for number in range(4)]
        for granted in threads.map(lambda name: asyncio.run(used(store, name)), names):
            assert granted == [True] * 20
    asyncio.run(store.close())
    assert connections(node.endpoint) == before


def test_an_event_loop_can_pause_between_calls(node: ServedNode) -> None:
    """Some frameworks run the loop only during a request."""
    store, before = aio.NameStore(node.endpoint), connections(node.endpoint)
    loop = asyncio.new_event_loop()
    try:
        for number in range(3):
            assert loop.run_until_complete(store.register(f"still:{number}"))
        asyncio.run(store.close())
        assert connections(node.endpoint) == before
        with pytest.raises(errors.ClientMisuse):
            loop.run_until_complete(store.register("still:closed"))
        # The loop has forgotten the connection: another one may get its number.
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
            _, writer = loop.run_until_complete(asyncio.open_connection("127.0.0.1", port))
            writer.close()
            loop.run_until_complete(writer.wait_closed())
    finally:
        loop.close()


def test_messages_can_exceed_the_flow_control_window(node: ServedNode) -> None:
    payload = b"x" * 1024
    count = 500

    async def use() -> None:
        async with aio.NameStore(node.endpoint, timeout=30) as store:
            assert await store.lookup("long:none") is None
            calls = (store.register(f"long:{n}", payload=payload) for n in range(count))
            assert all(await asyncio.gather(*calls))
            found = await asyncio.gather(*(store.lookup(f"long:{n}") for n in range(count)))
            assert {record.payload for record in found if record is not None} == {payload}
            assert None not in found

    asyncio.run(use())


def test_calls_fail_at_once_when_their_node_exits(tmp_path: Path) -> None:
    loop = asyncio.new_event_loop()
    with served_node(tmp_path) as ended:
        store = aio.NameStore(ended.endpoint)
        assert loop.run_until_complete(store.register("user:alice"))
    with pytest.raises((errors.Unavailable, errors.OutcomeUnknown)):
        loop.run_until_complete(store.register("user:bob", timeout=0.3))
    loop.run_until_complete(store.close())
    loop.close()
