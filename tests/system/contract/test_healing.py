"""Connections that heal: load balancers that lose them, and hosts with many addresses."""

import socket
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from typing import Any

import pytest

from namestore import NameStore, errors
from namestore.client.transport import http2
from tests.support.programs import run_python
from tests.support.proxy import Proxy
from tests.support.served_node import ServedNode, served_node
from tests.support.servers import closed_port, plain_tcp_server, require_ipv6

pytestmark = [pytest.mark.slow, pytest.mark.full]

HOST = "registry.example"


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    """Each test has a namespace of its own."""
    with served_node(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def resolve(monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Gives `HOST` other addresses."""
    real = socket.getaddrinfo

    def to(*addresses: str) -> None:
        def getaddrinfo(host: Any, port: Any, *args: Any, **kwargs: Any) -> Any:
            wanted = addresses if host == HOST else (host,)
            return [each for one in wanted for each in real(one, port, *args, **kwargs)]

        monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)

    return to


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that loses its patience with connections ten times as soon."""
    for name in ("CONNECT", "PING", "_PONG", "_LOOK"):
        seconds = getattr(http2, f"{name}_SECONDS")
        monkeypatch.setattr(http2, f"{name}_SECONDS", seconds / 10)


@pytest.mark.parametrize(
    ("endpoints", "seconds_max"), (pytest.param(1, 15.0, marks=pytest.mark.slow), (3, 2.0))
)
def test_connections_dropped_by_a_load_balancer_are_replaced(
    endpoints: int, seconds_max: float, server: ServedNode
) -> None:
    """The load balancer accepts their data and forwards nothing."""
    with ExitStack() as stack:
        proxies = [stack.enter_context(Proxy(server.endpoint)) for _ in range(endpoints)]
        store = stack.enter_context(NameStore([proxy.address for proxy in proxies]))
        for number in range(20):
            assert store.register(f"through-{endpoints}:{number}")
        for proxy in proxies[:1] if endpoints == 1 else _used(proxies):
            proxy.swallow()
        began, found = time.monotonic(), False
        while not found:
            try:
                found = store.contains("user:none", timeout=0.3) is False
            except errors.Unavailable:
                assert time.monotonic() - began < seconds_max
        assert store.register(f"through-{endpoints}:last")


def _used(proxies: list[Proxy]) -> list[Proxy]:
    """The one that carried the calls."""
    return [max(proxies, key=lambda proxy: proxy.passed_bytes)]


@pytest.mark.usefixtures("quick")
def test_a_call_survives_a_dropped_connection(server: ServedNode) -> None:
    """The default timeout is long enough to notice, reconnect and retry."""
    with Proxy(server.endpoint) as proxy, NameStore(proxy.address, timeout=20) as store:
        assert store.register("forgotten:alice")
        proxy.swallow()
        assert store.register("forgotten:bob")


@pytest.mark.usefixtures("quick")
def test_each_address_of_a_host_is_tried(resolve: Callable[..., None], server: ServedNode) -> None:
    """The first address refuses connections, the second never answers, and the third is a node."""
    with ExitStack() as stack:
        node = stack.enter_context(Proxy(server.endpoint))
        deaf = stack.enter_context(Proxy(server.endpoint, "127.0.0.2", node.port))
        deaf.swallow(new=True)
        resolve("127.0.0.3", "127.0.0.2", "127.0.0.1")
        with NameStore(f"{HOST}:{node.port}", timeout=20) as store:
            assert store.register("several:alice")


def test_a_host_may_move(resolve: Callable[..., None], server: ServedNode) -> None:
    with Proxy(server.endpoint) as old, Proxy(server.endpoint, "127.0.1.1", old.port):
        resolve("127.0.0.1")
        with NameStore(f"{HOST}:{old.port}", timeout=20) as store:
            assert store.register("moved:alice")
            resolve("127.0.1.1")
            old.cut()
            assert store.register("moved:bob")


def test_an_address_may_be_ipv6(server: ServedNode) -> None:
    require_ipv6()
    with Proxy(server.endpoint, "::1") as proxy, NameStore(proxy.address) as store:
        assert store.register("ipv6:alice")


def test_proxy_variables_are_ignored(monkeypatch: pytest.MonkeyPatch, server: ServedNode) -> None:
    for variable in ("http_proxy", "https_proxy", "all_proxy", "grpc_proxy"):
        monkeypatch.setenv(variable, f"http://{closed_port()}")
        monkeypatch.setenv(variable.upper(), f"http://{closed_port()}")
    with NameStore(server.endpoint) as store:
        assert store.register("proxied:alice")


def test_a_process_ends_in_time_although_no_name_server_answers() -> None:
    """The same holds for a token function that hangs. Their threads delay neither call nor exit."""
    program = """
        import asyncio, socket, time
        from namestore import NameStore, aio, errors

        socket.getaddrinfo = lambda *args, **kwargs: time.sleep(50)

        async def use():
            async with aio.NameStore("registry.example:7101", timeout=0.2) as names:
                await names.register("user:alice")

        for call in (
            lambda: NameStore("registry.example:7101", timeout=0.2).register("user:alice"),
            lambda: asyncio.run(use()),
            lambda: NameStore(
                "127.0.0.1:1", tls=True, token=lambda: time.sleep(50), timeout=0.2
            ).register("user:alice"),
        ):
            try:
                call()
            except errors.Unreachable:
                print("unreachable")
    """
    began = time.monotonic()
    done = run_python(program)
    assert (done.stdout, done.stderr) == ("unreachable\n" * 3, "")
    assert time.monotonic() - began < 30


@pytest.mark.parametrize("slowly", (False, True))
def test_a_silent_endpoint_does_not_extend_the_timeout(slowly: bool) -> None:
    """This also holds for a second call that shares the pending connection."""
    with plain_tcp_server(None, slowly=slowly) as endpoint, NameStore(endpoint) as store:
        for timeout in (0.2, 0.5):
            began = time.monotonic()
            with pytest.raises(errors.Unreachable):
                store.register("user:alice", timeout=timeout)
            assert time.monotonic() - began < timeout + 2


def test_a_peer_that_floods_the_connection_is_disconnected() -> None:
    settings, ping = (
        bytes((0, 0, 0, 4, 0, 0, 0, 0, 0)),
        bytes((0, 0, 8, 6, 0, 0, 0, 0, 0, *range(8))),
    )
    with plain_tcp_server(settings + ping * 5000) as endpoint, NameStore(endpoint) as store:
        with pytest.raises(errors.Unreachable, match="too many pings"):
            store.register("user:alice", timeout=0.5)
