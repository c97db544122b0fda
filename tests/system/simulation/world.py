"""Simulated time: a clock, a queue of events, and a source of randomness."""

import asyncio
import heapq
import random
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Any

# A hundred times the events of a long run. More indicate an endless loop.
_EVENTS_MAX = 5_000_000


class EndlessError(AssertionError):
    """The run exceeded the maximum number of events."""


class World:
    """The queue of events. Runs with the same seed are identical.

    Attributes:
        now: Simulated time in seconds.
        began: Start time.
        rng: The only source of randomness.
        events: Number of events so far.
    """

    def __init__(self, seed: int) -> None:
        self.now = self.began = 1000.0
        self.rng = random.Random(seed)
        self.events = 0
        self.trace: Callable[[str], None] | None = None
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._sequence = 0

    def at(self, when: float, what: Callable[[], None]) -> None:
        """Schedules an event at a time, after all events already scheduled for it."""
        self._sequence += 1
        heapq.heappush(self._queue, (max(when, self.now), self._sequence, what))

    def after(self, delay: float, what: Callable[[], None]) -> None:
        """Schedules an event after a delay in seconds."""
        self._sequence += 1
        heapq.heappush(self._queue, (self.now + delay, self._sequence, what))

    def run(self, until: float, done: Callable[[], bool] | None = None) -> None:
        """Runs events until a time, or until `done` returns True.

        Raises:
            EndlessError: There were too many events.
        """
        queue, pop = self._queue, heapq.heappop
        while queue and queue[0][0] <= until:
            if done is not None and done():
                return
            self.now, _, what = pop(queue)
            self.events += 1
            if self.events > _EVENTS_MAX:
                raise EndlessError(f"more than {_EVENTS_MAX} events by {self.now - self.began} s")
            what()
        if done is None or not done():
            self.now = max(self.now, until)

    def chance(self, probability: float) -> bool:
        """Returns True with this probability."""
        return probability > 0 and self.rng.random() < probability

    def say(self, text: str) -> None:
        """Writes a line to the trace, if there is one."""
        if self.trace is not None:
            self.trace(f"{self.now - self.began:10.4f}  {text}")


# -- event loops ------------------------------------------------------------------------------

# An asyncio event loop on simulated time.
#
# It implements what a node's server needs, without threads and selectors. The world decides when
# callbacks run, and jobs for threads run as later events. While the process is paused, nothing
# runs. When it dies, the loop and all its tasks end.

# Maximum duration of a job, and a limit that only an endless chain of callbacks reaches.
_JOB_MAX_S = 0.02
_CALLBACKS_MAX = 100_000


class SimulatedLoop:
    """The event loop of one simulated process.

    Args:
        clock: The process's clock, which may be ahead of the world because of its other threads.
        paused_until: Returns when the process resumes. A past time means that it is running.
        lag_max: Maximum delay in seconds until the thread runs after it was woken.

    Attributes:
        failures: Exceptions that no code has caught.
        held: Total delay of all callbacks in seconds.
    """

    def __init__(
        self,
        world: World,
        clock: Callable[[], float],
        paused_until: Callable[[], float],
        lag_max: float,
    ) -> None:
        # For asyncio's types: this class lacks methods that the server does not use, such as
        # sockets.
        self._loop: Any = self
        self._world, self._process_clock, self._lag_max = world, clock, lag_max
        self._paused_until = paused_until
        self._ready: deque[asyncio.Handle] = deque()
        self._timers: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._made = 0
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._wake_at = float("inf")
        self._running = self._closed = False
        self.failures: list[BaseException] = []
        self.held = 0.0

    # -- running ----------------------------------------------------------------------------

    def _wake(self, when: float) -> None:
        """Schedules a turn of the loop no later than `when`."""
        if self._running or self._closed or when >= self._wake_at:
            return
        self._wake_at = when
        self._world.at(when, lambda: self._turn(when))

    def _turn(self, planned: float) -> None:
        if self._closed or planned != self._wake_at:
            return
        self._wake_at = float("inf")
        resumes = self._paused_until()
        if self._world.now < resumes:
            self.held += resumes - self._world.now
            # The order in which the threads of the process resume is random.
            self._wake(resumes + (self._lag() if self._world.rng.random() < 0.5 else 0.0))
            return
        self.run_ready()

    def run_ready(self) -> None:
        """Runs all callbacks that are ready."""
        before = asyncio._get_running_loop()
        asyncio._set_running_loop(self._loop)
        self._running = True
        try:
            for _ in range(_CALLBACKS_MAX):
                self._move_due_timers()
                if not self._ready:
                    break
                handle = self._ready.popleft()
                if not handle.cancelled():
                    handle._run()
            else:
                raise RuntimeError("the callbacks of this loop never end")
        finally:
            self._running = False
            asyncio._set_running_loop(before)
        if self._timers and not self._closed:
            self._wake(self._timers[0][0] + self._lag())

    def _move_due_timers(self) -> None:
        now, timers = self._world.now, self._timers
        while timers and (timers[0][0] <= now or timers[0][2].cancelled()):
            when, _, timer = heapq.heappop(timers)
            if not timer.cancelled():
                self.held += now - when
                self._ready.append(timer)

    def _lag(self) -> float:
        return 0.0 if self._closed else self._lag_max * self._world.rng.random()

    def close(self) -> None:
        """Ends the loop when the process dies. Its tasks are cancelled."""
        self._closed = True
        self._ready.clear()
        self._timers.clear()
        for task in list(self._tasks):
            task.cancel()
        self.run_ready()
        self._ready.clear()
        self._timers.clear()

    def is_closed(self) -> bool:
        return self._closed

    def is_running(self) -> bool:
        return self._running

    # -- asyncio's interface ----------------------------------------------------------------

    def time(self) -> float:
        return self._world.now

    def call_soon(
        self, callback: Callable[..., Any], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self._loop, context)
        self._ready.append(handle)
        self._wake(self._world.now)
        return handle

    def call_soon_threadsafe(
        self, callback: Callable[..., Any], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        """Called from other threads, at the time of their clock."""
        if self._closed and not self._running:
            raise RuntimeError("the loop is closed")
        handle = asyncio.Handle(callback, args, self._loop, context)
        self._ready.append(handle)
        self._wake(self._process_clock() + self._lag())
        return handle

    def call_later(
        self, delay: float, callback: Callable[..., Any], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self._world.now + delay, callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[..., Any], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        timer = asyncio.TimerHandle(when, callback, args, self._loop, context)
        self._made += 1
        heapq.heappush(self._timers, (when, self._made, timer))
        self._wake(when)
        return timer

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Does nothing, because the timer is dropped when it expires."""

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self._loop)

    def create_task(
        self, coro: Any, *, name: object = None, context: Context | None = None
    ) -> asyncio.Task[Any]:
        task = asyncio.Task(coro, loop=self._loop, name="simulated", context=context)
        self._tasks[task] = None
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: asyncio.Task[Any]) -> None:
        self._tasks.pop(task, None)

    def run_in_executor(
        self, executor: Any, func: Callable[..., Any], *args: Any
    ) -> asyncio.Future[Any]:
        """Runs a job at a later time, as in a thread, and then wakes the loop."""
        future = self.create_future()

        def settle(result: Any, error: Exception | None) -> None:
            if future.done():
                return
            if error is None:
                future.set_result(result)
            else:
                future.set_exception(error)

        def work() -> None:
            if self._closed:
                return
            if self._world.now < self._paused_until():
                self._world.at(self._paused_until(), work)
                return
            result: Any = None
            failure: Exception | None = None
            try:
                result = func(*args)
            except Exception as error:  # noqa: BLE001  # as an executor does
                failure = error
            self.call_soon_threadsafe(settle, result, failure)

        self._world.after(_JOB_MAX_S * self._world.rng.random(), work)
        return future

    def note_failure(self, task: asyncio.Task[Any]) -> None:
        """Collects the exception of a task that is not awaited; for `add_done_callback`."""
        if not task.cancelled() and task.exception() is not None and not self._closed:
            self.failures.append(task.exception() or AssertionError())

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Collects uncaught exceptions, except those of a dead process."""
        error = context.get("exception")
        if isinstance(error, BaseException) and not self._closed:
            self.failures.append(error)

    def get_debug(self) -> bool:
        return False
