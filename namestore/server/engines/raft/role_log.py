"""Logs every change of a node's role, term or leader, with its reason, at a bounded rate.

Invariant: the last change is always logged. Above the rate it is logged late, with the number of
changes that were left out before it.
"""

from namestore.server.engines.interface import Role
from namestore.server.logs import get_logger

# An election takes three or four events. This many are logged at once, and then one per interval.
_BURST, _INTERVAL_S = 30, 2.0

_log = get_logger(__name__)


class RoleLog:
    """The log of one node's roles. Times are in monotonic seconds."""

    def __init__(self, node_id: str, now: float) -> None:
        self._node_id = node_id
        self._present: tuple[Role, int, str | None] | None = None
        self._unlogged: dict[str, object] = {}
        self._left_out = 0
        self._allowance, self._counted_at = float(_BURST), now

    def note(self, role: Role, term: int, leader_id: str | None, reason: str, now: float) -> None:
        """Logs the role, term and leader, unless they are those of the last call."""
        if self._present == (role, term, leader_id):
            return
        self._present = role, term, leader_id
        self._left_out += bool(self._unlogged)
        leader = leader_id or "none"
        self._unlogged = {"role": role.value, "term": term, "leader": leader, "reason": reason}
        self.flush(now)

    def flush(self, now: float) -> None:
        """Logs the last change if that is still to do, and the rate allows it."""
        if not self._unlogged:
            return
        self._allowance = min(self._allowance + (now - self._counted_at) / _INTERVAL_S, _BURST)
        self._counted_at = now
        if self._allowance >= 1:
            left_out = {"left_out": self._left_out} if self._left_out else {}
            _log.info("election.changed", node=self._node_id, **self._unlogged, **left_out)
            self._allowance, self._unlogged, self._left_out = self._allowance - 1, {}, 0
