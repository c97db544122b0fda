"""One slow call is no outage."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from namestore.contrib.protect.breaker import CircuitBreaker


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


async def test_a_timeout_beside_an_answer_stops_no_later_call() -> None:
    breaker = CircuitBreaker()
    for outage in ("too slow", ""):
        quick = FakeCall()
        slow = asyncio.create_task(breaker.answer(FakeCall(outage, partner=quick)))
        assert await asyncio.create_task(breaker.answer(quick)) == {"again": []}
        await slow
