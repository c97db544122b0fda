"""The wall clocks of the voters, which a leader steers the log's clock towards.

Each follower sends its wall clock time with its acknowledgements. The leader uses the latest time
that the clocks of a majority of the voters have reached, including its own.

Invariant: a minority of wrong clocks never puts that time ahead of all correct clocks, nor behind
them, unless some voters are silent.
"""

from collections.abc import Callable, Collection


class WallClocks:
    """The wall clocks that one node knows. Only the Raft thread changes it.

    Args:
        clock: A monotonic clock, in seconds.
        wall_clock_ms: The node's wall clock, in milliseconds since the epoch.
    """

    def __init__(self, clock: Callable[[], float], wall_clock_ms: Callable[[], int]) -> None:
        self._clock = clock
        self._wall_clock_ms = wall_clock_ms
        # Each node's wall clock minus our monotonic clock. Because messages take time, the values
        # are slightly too low, never too high.
        self._ahead_ms: dict[str, int] = {}

    def own_ms(self) -> int:
        """This node's wall clock, in milliseconds since the epoch."""
        return max(0, self._wall_clock_ms())

    def forget(self) -> None:
        """Forgets the times that followers have sent."""
        self._ahead_ms.clear()

    def heard(self, node_id: str, wall_clock_ms: int) -> None:
        """Records the wall clock time that a follower has sent."""
        self._ahead_ms[node_id] = wall_clock_ms - self._elapsed_ms()

    def ahead_ms(self, node_id: str, own_id: str) -> int | None:
        """A node's wall clock minus this node's, in milliseconds; None if it is unknown."""
        told, own = self._ahead_ms.get(node_id), self._ahead_ms.get(own_id)
        return None if told is None or own is None else told - own

    def majority_ms(self, own_id: str, voters: Collection[str], quorum: int) -> int | None:
        """The time that `quorum` voters have reached; None if fewer clocks are known."""
        elapsed_ms = self._elapsed_ms()
        self._ahead_ms[own_id] = self.own_ms() - elapsed_ms
        known = sorted([self._ahead_ms[v] for v in voters if v in self._ahead_ms], reverse=True)
        return known[quorum - 1] + elapsed_ms if len(known) >= quorum else None

    def _elapsed_ms(self) -> int:
        return int(self._clock() * 1000)
