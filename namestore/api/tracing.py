"""OpenTelemetry spans of clients and nodes. Only this module uses the library.

A call is traced if it begins in a sampled span. This module never imports the library first: an
application or node that creates spans has already imported it. Without the library, a check costs
one dictionary lookup.
"""

import sys
import time
from collections.abc import Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context, copy_context
from functools import cache
from typing import Any

_LIBRARY = "opentelemetry.trace"
# W3C Trace Context.
HEADER = "traceparent"


def is_sampled() -> bool:
    """Whether the current span is sampled."""
    if sys.modules.get(_LIBRARY) is None:
        return False
    library = _library()
    span = library.get_current_span()
    return span is not library.INVALID_SPAN and bool(span.get_span_context().trace_flags.sampled)


@cache
def _library() -> Any:
    """Returns the library. Cached, because an import statement in each call would cost more."""
    from opentelemetry import trace

    return trace


def sampled_context() -> Context | None:
    """Returns the current context for a call on another thread, or None if it is not sampled."""
    return copy_context() if is_sampled() else None


# -- clients --------------------------------------------------------------------------------------


def calling(path: str) -> AbstractContextManager[object]:
    """Starts the span of a client's call. `path` is the path of the rpc."""
    from opentelemetry.trace import SpanKind, get_tracer

    tracer = get_tracer("namestore")
    return tracer.start_as_current_span(path.strip("/"), kind=SpanKind.CLIENT)


def headers() -> Mapping[str, str]:
    """Returns the headers with the current span, or none if it is not sampled."""
    found: dict[str, str] = {}
    if is_sampled():
        from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

        TraceContextTextMapPropagator().inject(found)
    return found


def traceparent() -> str:
    """Returns the `traceparent` header of the current span, or "" if it is not sampled."""
    return headers().get(HEADER, "")


def note_failure(endpoint: str, failure: Exception) -> None:
    """Records a failed attempt as an event of the current span, if it is sampled."""
    if is_sampled():
        event = {"endpoint": endpoint, "reason": str(failure)}
        _library().get_current_span().add_event("attempt.failed", event)


# -- nodes ----------------------------------------------------------------------------------------


def serving(path: str, received: Mapping[str, str | bytes]) -> AbstractContextManager[object]:
    """Starts the span of a call that a node serves, if the caller sent a span.

    Args:
        path: Path of the rpc, without the leading slash.
        received: Headers of the request, in lower case.
    """
    if sys.modules.get(_LIBRARY) is None or not received.get(HEADER):
        return nullcontext()
    from opentelemetry.trace import SpanKind, get_tracer
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    parent = TraceContextTextMapPropagator().extract(received)
    return get_tracer("namestore").start_as_current_span(path, parent, SpanKind.SERVER)


def add_steps(steps: Iterable[tuple[str, str, float, float]], now: float) -> None:
    """Adds a child span for each completed step to the current span.

    Args:
        steps: Name, node, start and end of each step. Times are in seconds of a monotonic clock.
        now: The current time of that clock.
    """
    from opentelemetry.trace import get_tracer

    tracer, zero_ns = get_tracer("namestore"), time.time_ns() - int(now * 1e9)
    for name, node_id, began, ended in steps:
        attributes = {"namestore.node": node_id}
        span = tracer.start_span(name, attributes=attributes, start_time=zero_ns + int(began * 1e9))
        span.end(zero_ns + int(ended * 1e9))
