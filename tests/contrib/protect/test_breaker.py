"""Neither one slow call nor an overloaded registry is an outage."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest

from namestore.contrib.protect import breaker as breaker_module
from namestore.contrib.protect.breaker import CircuitBreaker
from namestore.errors import NamestoreError, NoQuorum, Overloaded
from namestore.testing import MemoryStore
from tests.contrib.protect.test_calls import inserts
from tests.support.scripted_nodes import Scene


@dataclass
class FakeCall:
    """It ends when its `partner` has begun."""

    outage: str = ""
    partner: FakeCall | None = None
    has_unanswered_claim: bool = False
    has_reached_registry: bool = False
    begun: asyncio.Event = field(default_factory=asyncio.Event)

    async def answer(self) -> dict[str, object]:
        self.begun.set()
        if self.partner:
            await self.partner.begun.wait()
        self.has_reached_registry = not self.outage
        return {"unavailable": self.outage} if self.outage else {"again": []}


async def test_a_timeout_beside_an_answer_stops_no_later_call(namestore: MemoryStore) -> None:
    breaker = CircuitBreaker(namestore.aio)
    for outage in ("too slow", ""):
        quick = FakeCall()
        slow = asyncio.create_task(breaker.answer(FakeCall(outage, partner=quick)))
        assert await asyncio.create_task(breaker.answer(quick)) == {"again": []}
        await slow


@pytest.mark.parametrize("statement_timeout_s", (None, 1.0))
@pytest.mark.parametrize("error", (Overloaded, NoQuorum))
def test_an_overloaded_registry_has_no_outage(
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    error: type[NamestoreError],
    statement_timeout_s: float | None,
) -> None:
    """With a statement_timeout, each call is cancelled while the client waits to retry."""
    scene = Scene(nodes=1)
    scene.always(error("not now"))
    monkeypatch.setattr(breaker_module, "time", SimpleNamespace(monotonic=lambda: scene.passed))
    breaker = CircuitBreaker(scene.names)

    async def sign_ups() -> None:
        while scene.passed < 15:
            with suppress(TimeoutError):
                async with asyncio.timeout(statement_timeout_s):
                    await breaker.answer(inserts(scene.names, ["user"], rows=1))

    scene.run(sign_ups())
    assert ("calls fail at once" in caplog.text) is (error is NoQuorum)
