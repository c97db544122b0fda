"""One trace for a call, from the application over the nodes to the decision."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from namestore import NameStore, aio
from namestore.client.transport.interfaces import Silence
from namestore.localcluster._process import free_ports
from namestore.server.config import NodeConfig
from tests.support.scripted_nodes import Scene
from tests.support.served_node import ServedNode, served_node

pytestmark = pytest.mark.full

_REGISTER = "namestore.v1.NameRegistry/Register"
_EXPORTED = InMemorySpanExporter()


@pytest.fixture(scope="module", autouse=True)
def _provider() -> None:
    """A process has one for good."""
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(_EXPORTED))
    trace.set_tracer_provider(provider)


@pytest.fixture
def spans() -> Iterator[InMemorySpanExporter]:
    """Those of this test."""
    _EXPORTED.clear()
    yield _EXPORTED
    _EXPORTED.clear()


def _by_name(spans: InMemorySpanExporter) -> dict[tuple[str, trace.SpanKind], Any]:
    finished = spans.get_finished_spans()
    found = {(span.name, span.kind): span for span in finished}
    assert len(found) == len(finished)
    return found


def _is_within(inner: ReadableSpan, outer: ReadableSpan) -> bool:
    times = (outer.start_time, inner.start_time, inner.end_time, outer.end_time)
    return list(times) == sorted(times, key=lambda time_ns: time_ns or 0)


def test_a_trace_shows_the_path_of_a_register_call(
    tmp_path: Path, spans: InMemorySpanExporter
) -> None:
    ids = ("n1", "n2", "n3")
    nodes = tuple(
        NodeConfig(node_id, "127.0.0.1:0", f"127.0.0.1:{port}", tmp_path / node_id)
        for node_id, port in zip(ids, free_ports(3), strict=True)
    )
    with ExitStack() as stack:
        served = {
            node_id: stack.enter_context(served_node(tmp_path, node_id=node_id, nodes=nodes))
            for node_id in ids
        }
        with NameStore([node.endpoint for node in served.values()], timeout=60) as names:
            names.register("user:first")
            leader = next(each.node.leader_id for each in names.cluster.status() if each.node)
        follower = next(node_id for node_id in ids if node_id != leader)
        with NameStore(served[follower].endpoint, timeout=60) as names:
            assert spans.get_finished_spans() == ()
            with trace.get_tracer("application").start_as_current_span("sign-up"):
                assert names.register("user:alice", "ann")
    found = _by_name(spans)
    internal, kind = trace.SpanKind.INTERNAL, trace.SpanKind
    client, server = found[_REGISTER, kind.CLIENT], found[_REGISTER, kind.SERVER]
    forward, sync, commit = (found[name, internal] for name in ("forward", "sync", "commit"))
    application = found["sign-up", internal]
    assert len({span.context.trace_id for span in found.values()}) == 1
    assert len(found) == 6
    assert client.parent.span_id == application.context.span_id
    assert server.parent.span_id == client.context.span_id
    assert {step.parent.span_id for step in (forward, sync, commit)} == {server.context.span_id}
    assert {step.attributes["namestore.node"] for step in (forward, sync, commit)} == {leader}
    assert _is_within(client, application)
    assert _is_within(server, client)
    assert _is_within(forward, server)
    assert _is_within(sync, forward)
    assert _is_within(commit, forward)
    assert sync.end_time == commit.start_time


def test_http_callers_are_traced_by_the_same_header(
    node: ServedNode, engine: str, spans: InMemorySpanExporter
) -> None:
    with NameStore(node.endpoint, timeout=60) as names:
        names.register("user:first")
    for name, flag in (("alice", "01"), ("bob", "00")):
        headers = {"traceparent": f"00-{7:032x}-{9:016x}-{flag}"}
        answer = httpx.put(f"{node.http}/v1/names/user:{name}", json={}, headers=headers)
        assert answer.status_code == 201, answer.text
    found = _by_name(spans)
    server = found.pop((_REGISTER, trace.SpanKind.SERVER))
    assert (server.parent.trace_id, server.parent.span_id) == (7, 9)
    assert {name for name, _ in found} == ({"commit"} if engine else {"sync", "commit"})


class _Instrumentation(grpc.aio.ServerInterceptor):
    """Begins a span for each stream, as that of OpenTelemetry does, and notes the headers."""

    def __init__(self) -> None:
        self.heard: list[tuple[str, set[str]]] = []

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        self.heard.append((details.method, {key for key, _ in details.invocation_metadata}))
        handler = await continuation(details)
        if not handler.response_streaming:
            return handler

        async def iterate(request: Any, context: Any) -> AsyncIterator[Any]:
            with trace.get_tracer("instrumentation").start_as_current_span("stream"):
                async for message in (handler.stream_stream or handler.unary_stream)(
                    request, context
                ):
                    yield message

        return grpc.stream_stream_rpc_method_handler(iterate)


def test_other_calls_are_not_traced(
    tmp_path: Path, spans: InMemorySpanExporter, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, instrumentation = grpc.aio.server, _Instrumentation()

    def instrumented(**options: Any) -> grpc.aio.Server:
        return server(**options | {"interceptors": [instrumentation]})

    monkeypatch.setattr(grpc.aio, "server", instrumented)
    with served_node(tmp_path) as node, NameStore(node.endpoint, timeout=60) as names:
        with trace.get_tracer("application").start_as_current_span("sign-up"):
            assert names.register("user:alice", "ann")
        spans.clear()
        assert names.register("user:bob", "ann")
        assert names.release("user:bob", "ann")
        with names.watch(from_revision=1) as feed:
            assert next(feed).revision == 1
    methods = {method.rpartition("/")[2] for method, _ in instrumentation.heard}
    assert methods == {"Status", "Session", "Watch"}
    assert not any("traceparent" in headers for _, headers in instrumentation.heard)
    assert {span.name for span in spans.get_finished_spans()} == {"stream"}


def test_failed_attempts_are_events_of_the_call(spans: InMemorySpanExporter) -> None:
    scene = Scene()
    scene.nodes["a:1"].script = [Silence.LOST]
    with trace.get_tracer("application").start_as_current_span("sign-up"):
        assert scene.run(scene.names.register("user:alice"))
    client = _by_name(spans)[_REGISTER, trace.SpanKind.CLIENT]
    assert [(event.name, event.attributes["endpoint"]) for event in client.events] == [
        ("attempt.failed", "a:1")
    ]


async def test_most_of_many_traced_calls_share_messages(
    node: ServedNode, spans: InMemorySpanExporter
) -> None:
    """Otherwise an application that samples everything would be slow under load."""
    async with aio.NameStore(node.endpoint, timeout=60) as names:
        await names.register("user:first")
        with trace.get_tracer("application").start_as_current_span("import"):
            await asyncio.gather(*[names.register(f"user:{n}") for n in range(40)])
    found = Counter(span.kind for span in spans.get_finished_spans() if span.name == _REGISTER)
    assert found == {trace.SpanKind.CLIENT: 40, trace.SpanKind.SERVER: 16}
