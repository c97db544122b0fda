"""Limits how much of each turn of the event loop one message takes.

A single message can start thousands of calls. They also continue at the same moment, when their log
entry is applied or their read barrier has passed. Without a limit, all other callers would wait.

Invariant: pacing only delays a task. Its results, errors and cancellations stay the same.
"""

from __future__ import annotations

import asyncio
import types
from collections.abc import Callable, Coroutine, Generator, Iterable
from typing import Any, TypeVar

A = TypeVar("A")
T = TypeVar("T")

# The tasks continue in the next turn once they have taken this long.
_TURN_S_MAX = 0.01
# This many waiting tasks check in each turn whether they may continue. The others sleep.
_AWAKE_MAX = 256
# Outside ASCII, NFC takes up to 2 µs for each character.
_CHARS_ON_LOOP_MAX = 8192


async def normalizing(names: Iterable[str], convert: Callable[[A], T], request: A) -> T:
    """Runs a function that converts these names of a request to NFC, in a thread if it is slow."""
    text = "".join(names)
    if text.isascii() or len(text) <= _CHARS_ON_LOOP_MAX:
        return convert(request)
    return await asyncio.to_thread(convert, request)


class Pacer:
    """Paces a group of tasks. Belongs to one event loop.

    Args:
        clock: Returns monotonic seconds. The loop's own clock may stand still during a turn.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        # The time that the tasks took in this turn. None: none of them ran.
        self._spent_s: float | None = None
        self._awake = asyncio.Semaphore(_AWAKE_MAX)

    async def run(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs a coroutine. Whenever it could continue, it first waits for a turn with room."""
        try:
            await self._steps(work)
        finally:
            work.close()

    @types.coroutine
    def _steps(self, work: Coroutine[Any, Any, None]) -> Generator[Any, None, None]:
        """Does what `await work` does (PEP 380), but can wait before each step."""
        error: BaseException | None = None
        while True:
            try:
                if self._is_full():
                    yield from self._room().__await__()
            except asyncio.CancelledError as cancelled:
                error = cancelled
            began = self._clock()
            try:
                awaited = work.send(None) if error is None else work.throw(error)
            except StopIteration:
                return
            finally:
                error = None
                self._spend(self._clock() - began)
            try:
                yield awaited
            except (Exception, asyncio.CancelledError) as raised:  # noqa: BLE001  # passed to `work`
                error = raised

    def _is_full(self) -> bool:
        return self._spent_s is not None and self._spent_s >= _TURN_S_MAX

    async def _room(self) -> None:
        async with self._awake:
            while self._is_full():  # noqa: ASYNC110  # it waits for the next turn, not for an event
                await asyncio.sleep(0)

    def _spend(self, seconds: float) -> None:
        if self._spent_s is None:
            asyncio.get_running_loop().call_soon(self._end_turn)
        self._spent_s = (self._spent_s or 0.0) + seconds

    def _end_turn(self) -> None:
        self._spent_s = None
