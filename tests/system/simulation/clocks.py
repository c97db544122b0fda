"""Checks the log's clock in every entry that a leader creates.

Hold-backs, reservations and backups end by the log time. None of them ends early while a leader
runs, because the clock then keeps the pace of the world, whatever the wall clocks show.
"""

from typing import Any, NamedTuple

from namestore.server.backup.archive import Moment, expired_bases
from namestore.server.core.commands import Entry
from tests.system.simulation.watch import Violation

# A wall clock is *far* if it is wrong by more than this. A cluster that started by such clocks
# would forget the outcomes of requests that callers still repeat, so they end when a node starts.
NEAR_MS_MAX = 75_600_000
# Monotonic clocks are wrong by up to 2 %, and a leader steers by up to a tenth.
_PACE_MIN, _PACE_MAX = 0.98 * 0.9, 1.02 * 1.1
_ROUNDING_MS = 20
_KEEP_MS = 120_000


class _Reading(NamedTuple):
    term: int
    reading_ms: int
    world_ms: float


class ClockWatch:
    """Raises `Violation` if the log's clock steps, or stands."""

    def __init__(self) -> None:
        self._last: dict[str, _Reading] = {}
        # By node: by how much its wall clock was ever ahead, far clocks aside.
        self._skews: dict[str, int] = {}
        # The nodes in whose present life the clock has been seen to run.
        self._running: dict[str, int] = {}
        # The most by which starts and operators can have put the clock ahead of the world.
        self._ahead_ms = -(10**15)
        # By term and last setting of the time: when the first backup was made, and the first two.
        self._backups: dict[tuple[int, int], tuple[float, dict[Moment, int]]] = {}

    def clock_set(self, host: Any) -> None:
        """Called before a node's wall clock is set."""
        if host.skew_ms <= NEAR_MS_MAX:
            known = self._skews.get(host.node_id, host.skew_ms)
            self._skews[host.node_id] = max(known, host.skew_ms)

    def turned(self, host: Any, hosts: list[Any]) -> None:
        """Notes when a leader starts its clock: at most at the time of a majority."""
        if self._running.get(host.node_id) == host.lives or not host.engine.clock.runs:
            return
        self._running[host.node_id] = host.lives
        if host.engine.clock.offset_ms is None:  # it follows
            return
        for other in hosts:
            self.clock_set(other)
        voters = host.engine.membership.voters
        skews = sorted((self._skews.get(node_id, 0) for node_id in voters), reverse=True)
        self._ahead_ms = max(self._ahead_ms, skews[len(voters) // 2] + host.state.meta.set_back_ms)

    def created(self, host: Any, term: int, entry: Entry) -> None:
        """Checks a new entry."""
        meta, now = host.state.meta, _Reading(term, entry.time_ms, host.clock() * 1000)
        state_ms = meta.time_ms + meta.set_back_ms
        said = f"{host.node_id} says {entry.time_ms} at {now.world_ms:.0f}"
        if entry.time_ms < state_ms - _ROUNDING_MS:
            raise Violation("time runs", f"{said}, but its state is at {state_ms}")
        before, self._last[host.node_id] = self._last.get(host.node_id), now
        if before is not None and before.term == term:
            passed_ms = now.world_ms - before.world_ms
            if (
                entry.time_ms
                > max(before.reading_ms, state_ms) + passed_ms * _PACE_MAX + _ROUNDING_MS
            ):
                raise Violation("no early end", f"{said}, after {before}")
            if entry.time_ms < before.reading_ms + passed_ms * _PACE_MIN - _ROUNDING_MS:
                raise Violation("time runs", f"{said}, after {before}")
        if meta.time_set_ms:  # operators set the world's time
            self._ahead_ms = max(self._ahead_ms, meta.set_back_ms)
        steered_ms = (host.clock() - host.world.began) * 1000 * (_PACE_MAX - 1)
        if entry.time_ms > now.world_ms + self._ahead_ms + steered_ms + _ROUNDING_MS:
            raise Violation("time of a majority", f"{said}; no start and no operator explains it")
        if meta.applied_term == term:
            self._check_pruning(host, term, now.world_ms)

    def _check_pruning(self, host: Any, term: int, world_ms: float) -> None:
        """Lets a leader back up its first two states, and checks that it would not remove them."""
        meta, wall_ms = host.state.meta, int(world_ms) + host.skew_ms
        began_ms, written_ms = self._backups.setdefault((term, meta.time_set_ms), (world_ms, {}))
        time_ms = host.engine.clock.time_ms(meta)
        if len(written_ms) < 2:
            written_ms[Moment.of(meta)._replace(time_ms=time_ms)] = wall_ms
        is_early = (world_ms - began_ms) * _PACE_MAX < _KEEP_MS
        if is_early and expired_bases(written_ms, time_ms - _KEEP_MS, wall_ms - _KEEP_MS):
            raise Violation("no early pruning", f"{host.node_id} would remove one of {written_ms}")
