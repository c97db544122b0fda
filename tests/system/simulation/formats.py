"""Checks of the log's format, while nodes restart with other values of `format_max`.

A node's *limit* is its `format_max`. The cluster must write the lowest limit of its members,
whichever of them leads.
"""

from collections import defaultdict
from math import inf
from typing import Any, NamedTuple

from namestore.server.core.commands import ExactErase, decode_command, decode_entry
from namestore.server.engines.raft.membership import Membership, decode_membership
from namestore.server.engines.raft.raft import KIND_COMMANDS, KIND_MEMBERSHIP
from namestore.server.storage.interfaces import LogEntry


class _Life(NamedTuple):
    """One process of a node."""

    limit: int
    began: float
    ended: float = inf


class FormatWatch:
    """Follows the format through all logs.

    Attributes:
        seen: The formats of all memberships, even of those that were never committed.
        changes: How often a leader has proposed another format.
    """

    def __init__(self) -> None:
        self.seen: set[int] = set()
        self.changes = 0
        self._lives: dict[str, list[_Life]] = defaultdict(list)
        self._format_after: dict[tuple[int, int], int] = {}  # by the index and term of an entry

    def started(self, host: Any) -> None:
        """Called before a process opens its connections."""
        self._lives[host.node_id].append(_Life(host.format_max, host.world.now))

    def died(self, host: Any) -> None:
        """Called after a process died."""
        lives = self._lives[host.node_id]
        if lives and lives[-1].ended == inf:
            lives[-1] = lives[-1]._replace(ended=host.world.now)

    def problem_of(self, host: Any, entry: LogEntry, term_before: int) -> str:
        """Notes an entry that a leader has just created. Returns what is wrong with it, or ""."""
        format_ = self._format_after.get((entry.index - 1, term_before), 0)
        problem = ""
        if entry.command[0] == KIND_COMMANDS:
            problem = _problem_of_commands(entry, format_)
        elif entry.command[0] == KIND_MEMBERSHIP:
            membership = decode_membership(entry.command[1:])
            if membership.format != format_:
                self.changes += bool(format_)
                problem = self._problem_of_change(host, membership)
            format_ = membership.format
            self.seen.add(format_)
        self._format_after[entry.index, entry.term] = format_
        return problem

    def _problem_of_change(self, leader: Any, membership: Membership) -> str:
        """The leader may know a member by any process that has run since its own start."""
        since = self._lives[leader.node_id][-1].began
        limits = {
            member.node_id: {
                life.limit for life in self._lives[member.node_id] if life.ended >= since
            }
            for member in membership.members
        }
        limits[leader.node_id] = {self._lives[leader.node_id][-1].limit}
        format_ = membership.format
        is_allowed = all(max(each, default=0) >= format_ for each in limits.values())
        if is_allowed and any(format_ in each for each in limits.values()):
            return ""
        return f"{leader.node_id} chooses format {format_}, but the members' limits are {limits}"

    def overdue(self, hosts: list[Any], members: frozenset[str]) -> list[str]:
        """Returns the members that do not write the lowest limit, although all of them run."""
        running = [host for host in hosts if host.node_id in members and host.running]
        if len(running) < len(members):
            return []
        lowest = min(self._lives[node_id][-1].limit for node_id in members)
        return [
            f"format {lowest} on {host.node_id}"
            for host in running
            if host.engine.membership.format != lowest
        ]


def _problem_of_commands(entry: LogEntry, format_: int) -> str:
    read = decode_entry(entry.command[1:])
    if read.version != format_:
        return f"entry {entry.index} has format {read.version} in a log of format {format_}"
    if format_ == 1:
        for command in map(decode_command, read.commands):
            if isinstance(command, ExactErase):
                return f"entry {entry.index} has format 1, and the command {command}"
    return ""
