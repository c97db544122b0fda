"""Exports: one revision, bounded pictures, and none of them closed under its reader."""

import asyncio
import threading
import time
from collections.abc import AsyncGenerator, Iterator
from contextlib import contextmanager
from itertools import pairwise
from typing import Any

import pytest

from namestore import errors
from namestore.server.service import export as exports
from namestore.server.service.node import Node
from namestore.server.storage.interfaces import StateView
from namestore.v1 import registry_pb2 as pb
from tests.support.eventually import turns, until
from tests.support.fake_engine import FakeEngine
from tests.support.registry_driver import register

WAIT = 30.0
Pages = AsyncGenerator[pb.ExportResponse]


class Watched(FakeEngine):
    """Counts the views that are open; a read of one may be held up."""

    def __init__(self) -> None:
        super().__init__()
        self.open_views = 0
        self.may_read = threading.Event()
        self.may_read.set()
        self.is_read = threading.Event()

    @contextmanager
    def view(self, keys: Any = None) -> Iterator[StateView]:  # type: ignore[override]  # the same face
        with super().view() as view:
            self.open_views += 1
            is_open, scan = [True], view.scan

            def held_up(start: bytes, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
                self.is_read.set()
                assert self.may_read.wait(WAIT)
                assert is_open, "the view was closed under its reader"
                return scan(start, prefix)

            view.scan = held_up  # type: ignore[method-assign]
            try:
                yield view
            finally:
                is_open.clear()
                self.open_views -= 1


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> Watched:
    """Holds user:0 to user:4, and pages have two names."""
    monkeypatch.setattr(exports, "_PAGE_NAMES_MAX", 2)
    made = Watched()
    for number in range(5):
        made.registry.decide(register(f"user:{number}", f"user:{number}"))
    return made


def export(node: Node, prefix: str = "user:") -> Pages:
    return node.export(pb.ExportRequest(prefix=prefix), WAIT)


async def test_only_the_last_page_has_the_name_count(node: Node) -> None:
    pages = [page async for page in export(node)]
    assert [page.HasField("name_count") for page in pages] == [False, False, True]
    assert pages[-1].name_count == 5


async def test_pages_are_bounded_in_bytes(
    node: Node, fake: Watched, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exports, "_PAGE_NAMES_MAX", 1000)
    monkeypatch.setattr(exports, "_PAGE_BYTES_MAX", 50)
    assert [len(page.records) async for page in export(node)] == [2, 2, 1]


async def test_the_prefix_is_canonical(node: Node, fake: Watched) -> None:
    fake.registry.decide(register("user:\u00e9a", "user:\u00e9a"))
    (page,) = [page async for page in export(node, "user:e\u0301")]
    assert [record.name for record in page.records] == ["user:\u00e9a"]
    with pytest.raises(errors.InvalidRequest, match="prefix"):
        await anext(export(node, "x" * 600))


async def test_an_export_starts_after_a_read_barrier(node: Node, fake: Watched) -> None:
    """It is linearizable: without a majority nothing is exported."""
    await anext(export(node))
    assert fake.calls.barriers == 1
    fake.switches.quorum = False
    with pytest.raises(errors.NoQuorum):
        await anext(export(node))


async def test_exports_that_begin_together_are_limited_too(node: Node, fake: Watched) -> None:
    """They wait for the same read barrier, and those above the limit are refused."""
    fake.switches.hold = True
    begun = [asyncio.ensure_future(anext(export(node))) for _ in range(exports.EXPORTS_MAX + 2)]
    await until(lambda: fake.calls.barriers > 0)
    fake.let_go()
    ended = await asyncio.gather(*begun, return_exceptions=True)
    assert [type(result) for result in ended].count(errors.Overloaded) == 2


async def test_a_cancelled_export_closes_its_view(node: Node, fake: Watched) -> None:
    fake.may_read.clear()
    first = asyncio.ensure_future(anext(export(node)))
    await asyncio.to_thread(fake.is_read.wait, WAIT)
    first.cancel()
    with pytest.raises(asyncio.CancelledError):
        await first
    assert fake.open_views == 1
    fake.may_read.set()
    await until(lambda: fake.open_views == 0)


async def test_exports_leave_half_of_the_time_to_others(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    reads: list[tuple[float, float]] = []
    next_page = exports._PagedView.next_page

    def slow(view: exports._PagedView) -> pb.ExportResponse | None:
        began = time.monotonic()
        time.sleep(0.005)
        try:
            return next_page(view)
        finally:
            reads.append((began, time.monotonic()))

    monkeypatch.setattr(exports._PagedView, "next_page", slow)

    async def taken() -> int:
        return len([page async for page in export(node)])

    assert await asyncio.gather(taken(), taken(), taken()) == [3, 3, 3]
    assert len(reads) == 12
    for (began, ended), (then, _) in pairwise(reads):
        assert then - ended > 0.9 * (ended - began)


async def test_an_export_that_is_read_has_no_time_limit(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its duration grows with the registry. Here, its caller may take days for each page."""
    monkeypatch.setattr(exports, "UNREAD_S_MAX", 10 * 86400)
    loop, pages = asyncio.get_running_loop(), export(node)
    await anext(pages)
    now = loop.time
    monkeypatch.setattr(loop, "time", lambda: now() + 86400)
    await turns()
    assert [page.name_count async for page in pages][-1] == 5
