"""Waits for a condition instead of sleeping."""

import asyncio
import time
from collections.abc import Callable


def eventually[FoundT](
    probe: Callable[[], FoundT], what: str, timeout: float = 30.0, every: float = 0.05
) -> FoundT:
    """Returns the first true value of `probe()`. After `timeout` seconds, fails with `what`.

    The timeout only ends tests that hang.
    """
    deadline = time.monotonic() + timeout
    while True:
        found = probe()
        if found:
            return found
        if time.monotonic() >= deadline:
            message = f"not within {timeout:g} s: {what} (last seen: {found!r})"
            raise AssertionError(message)
        time.sleep(every)


async def until(condition: Callable[[], bool]) -> None:
    """Like `eventually`, but for asyncio and without pauses."""
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110  # a thread may change the condition
            await asyncio.sleep(0)


async def turns() -> None:
    """Runs all callbacks that are due in the event loop, also the turns in which writes gather."""
    for _ in range(50):
        await asyncio.sleep(0)
