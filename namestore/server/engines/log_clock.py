"""The log's clock, whose reading a leader writes into every entry. Both engines use it.

Hold-backs, reservations and remembered requests end by it, so a wrong wall clock must not move it.
It runs with the monotonic clock. The leader steers it slowly towards the wall clocks, and the other
nodes follow the leader, so that the next leader continues without a step. Only a leader that has
followed no other since its start takes the time from the wall clocks.

The clock is never set back. The log time, which callers see, is its reading minus
`StateMeta.set_back_ms`; see `core.commands.SetTime`.

Invariant: once the clock runs, wall clocks change its speed by at most a tenth.
"""

import time
from collections.abc import Callable

from namestore.server.core.values import StateMeta

_MINUTE_MS, _HOUR_MS, _DAY_MS = 60_000, 3_600_000, 86_400_000

# The clock runs faster or slower by one part in this many: while it is near the wall clocks, and
# while it is far from them. A far wall clock is probably wrong, and an operator must decide.
_SLEW_NEAR, _SLEW_FAR, _NEAR_MS = 10, 1000, _HOUR_MS
# The status warns of a greater difference. The alert NamestoreTimeDiffers has the same limit.
_OFFSET_MS_MAX = 10_000
# The status reports a greater step at the start, and for this long.
_STEP_MS_MAX, _STEP_WARNING_MS = _DAY_MS, _HOUR_MS


def uptime_s() -> float:
    """Like `time.monotonic`, but it also counts the time in which the machine was suspended."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class LogClock:
    """The log's clock on one node. One thread changes it, and any thread may read it.

    All times are in milliseconds since the epoch.

    Args:
        clock: A monotonic clock, in seconds; see `uptime_s`.

    Attributes:
        offset_ms: The log time minus the wall clocks, when this node last steered the clock. None:
            it has not steered it since it last followed.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self.offset_ms: int | None = None
        self._base_ms: int | None = None  # the reading minus the monotonic clock
        self._slewed_at_ms = 0
        self._unused_us = 0  # the steering that was allowed, but is less than a millisecond
        # The step at the start, when it happened, and `StateMeta.time_set_ms` at that time.
        self._step = 0, 0, 0

    @property
    def runs(self) -> bool:
        """Whether this node has steered the clock or followed a leader since it started."""
        return self._base_ms is not None

    def reading_ms(self) -> int:
        """The reading for an entry, or for a follower. 0 unless the clock runs."""
        return 0 if self._base_ms is None else max(1, self._base_ms + self._elapsed_ms())

    def time_ms(self, meta: StateMeta) -> int:
        """The log time that an entry after this state would get now."""
        return meta.time_at(self.reading_ms())

    def follow(self, reading_ms: int) -> None:
        """Takes over the leader's reading, unless that is 0."""
        if reading_ms:
            self._slewed_at_ms = self._elapsed_ms()
            self._base_ms, self.offset_ms = reading_ms - self._slewed_at_ms, None

    def steer(self, wall_ms: int, meta: StateMeta) -> None:
        """Moves the clock towards the time of the wall clocks. A leader calls it often.

        Args:
            wall_ms: The time of the wall clocks.
            meta: The metadata of the state. Unless the clock runs, it must be the newest.
        """
        elapsed_ms = self._elapsed_ms()
        wanted_ms = wall_ms + meta.set_back_ms - elapsed_ms
        if (base_ms := self._base_ms) is None:
            base_ms, self._slewed_at_ms = wanted_ms, elapsed_ms
            self._step = wall_ms - (meta.time_ms or wall_ms), elapsed_ms, meta.time_set_ms
        passed_ms = elapsed_ms - self._slewed_at_ms
        slew = _SLEW_NEAR if abs(wanted_ms - base_ms) <= _NEAR_MS else _SLEW_FAR
        most_ms, self._unused_us = divmod(self._unused_us + passed_ms * 1000 // slew, 1000)
        self._slewed_at_ms = elapsed_ms
        base_ms += min(max(wanted_ms - base_ms, -most_ms), most_ms)
        # An earlier leader, a restore or `SetTime` may have put the state ahead.
        self._base_ms = max(base_ms, meta.time_ms + meta.set_back_ms - elapsed_ms)
        self.offset_ms = self._base_ms - wanted_ms

    def warnings(self, meta: StateMeta, *, leads: bool) -> list[str]:
        """Warnings for operators. Their figures are rough, because each new text is logged."""
        found = []
        step_ms, stepped_at_ms, time_set_ms = self._step
        is_recent = self._elapsed_ms() - stepped_at_ms < _STEP_WARNING_MS
        if step_ms > _STEP_MS_MAX and is_recent and meta.time_set_ms == time_set_ms:
            found.append(
                f"the cluster's time stepped ahead by {_roughly(step_ms)} when this node started; "
                "that is right if the cluster was off or idle for so long. Otherwise correct the "
                "clocks, and run: namestore-cli cluster set-time"
            )
        if leads and abs(offset_ms := self.offset_ms or 0) > _OFFSET_MS_MAX:
            found.append(
                f"the cluster's time is {_roughly(abs(offset_ms))} "
                f"{'ahead of' if offset_ms > 0 else 'behind'} the clocks of the nodes; if the "
                "clocks are wrong, correct them. If they are right, run: namestore-cli cluster "
                "set-time"
            )
        return found

    def _elapsed_ms(self) -> int:
        return int(self._clock() * 1000)


def _roughly(duration_ms: int) -> str:
    for unit_ms, unit in ((_DAY_MS, "days"), (_HOUR_MS, "hours"), (_MINUTE_MS, "minutes")):
        if (count := round(duration_ms / unit_ms)) >= 2:
            return f"{count} {unit}"
    return f"more than {_OFFSET_MS_MAX // 1000} s"
