"""The leader's view of one follower: its log and the messages in flight (Raft paper, figure 2).

After a disconnect or a rejection, the leader probes the follower with one message at a time, until
an answer shows where the logs agree.
"""

import math
from collections import deque
from enum import Enum


class ReplicationPhase(Enum):
    """How the leader sends entries to a follower."""

    PROBE = "probe"  # the follower's log is unknown: send one message, then wait for the answer
    REPLICATE = "replicate"  # the follower's log is known: stream entries within the window
    SNAPSHOT = "snapshot"  # the log lacks entries that the follower needs: it fetches a snapshot


class FollowerProgress:
    """The replication progress of one follower.

    Attributes:
        match: The follower has acknowledged durable entries up to this index in this term.
            Invariant: `match < next_index`; it never decreases unless the follower lost entries.
        next_index: The index of the next entry to send.
        read_round: The latest read round that the follower has answered.
        announce_at: When to send the commit index in a heartbeat, unless entries carry it first.
            Infinite: it was sent.
        answered_at: The time of the follower's last answer in this term, in `clock` seconds.
    """

    __slots__ = (
        "_in_flight",
        "_in_flight_bytes",
        "_probed_at",
        "_probes",
        "announce_at",
        "answered_at",
        "match",
        "next_index",
        "phase",
        "probe_sent",
        "read_round",
    )

    def __init__(self, next_index: int, now: float) -> None:
        self.match = 0
        self.next_index = next_index
        self.phase = ReplicationPhase.PROBE
        self.probe_sent = False
        self._probed_at = now
        self._probes = 0
        self.read_round = 0
        self.announce_at = math.inf
        self.answered_at = now
        self._in_flight: deque[tuple[int, int]] = deque()
        self._in_flight_bytes = 0

    def may_send(self, bytes_max: int, messages_max: int) -> bool:
        """Whether the window allows another message with entries."""
        if self.phase is ReplicationPhase.REPLICATE:
            return self._in_flight_bytes < bytes_max and len(self._in_flight) < messages_max
        return self.phase is ReplicationPhase.PROBE and not self.probe_sent

    def sent(self, last_index: int, size: int, now: float) -> None:
        """Records a message that was sent, with entries up to `last_index`."""
        if self.phase is ReplicationPhase.REPLICATE:
            self.next_index = last_index + 1
            self._in_flight.append((last_index, size))
            self._in_flight_bytes += size
        else:
            self.probe_sent = True
            self._probed_at = now
            self._probes += 1

    def doubt_probe(self, now: float, patience: float) -> None:
        """Allows another probe if the last one may be lost.

        The patience doubles with each probe, because a long message takes time on a slow link.
        """
        if now - self._probed_at >= patience * 2 ** min(self._probes - 1, 8):
            self.probe_sent = False

    def acknowledged(self, index: int) -> None:
        """Records that the follower has durable entries up to `index`."""
        self.match = max(self.match, index)
        if self.phase is not ReplicationPhase.REPLICATE:
            self._become(ReplicationPhase.REPLICATE, self.match + 1)
            return
        self.next_index = max(self.next_index, self.match + 1)
        while self._in_flight and self._in_flight[0][0] <= self.match:
            self._in_flight_bytes -= self._in_flight.popleft()[1]

    def rejected(self, prev_index: int, next_index: int) -> bool:
        """Handles a rejection: the follower's log differs from ours at `prev_index`.

        Args:
            prev_index: The index that the follower rejected.
            next_index: The index of the next entry to try.

        Returns:
            False if the rejection answers an outdated message. It must not move `next_index` back:
            two rejections of one gap would send the same entries twice.
        """
        if self.phase is ReplicationPhase.SNAPSHOT:
            return False
        if prev_index <= self.match:
            return False
        if self.phase is ReplicationPhase.PROBE and prev_index != self.next_index - 1:
            return False
        self._become(ReplicationPhase.PROBE, max(self.match + 1, min(next_index, prev_index)))
        return True

    def has_lost(self, prev_index: int) -> bool:
        """Whether a rejection of `prev_index` means that the follower lost acknowledged entries.

        After a disconnect the leader probes the follower at the last entry that it acknowledged.
        """
        asked = self.phase is ReplicationPhase.PROBE and prev_index == self.next_index - 1
        return asked and 0 < prev_index == self.match

    def forget(self) -> None:
        """Forgets the entries that the follower has acknowledged."""
        self.match = 0

    def lost_contact(self) -> None:
        """Probes the follower again, because messages in flight may be lost.

        A follower that has not answered in this term may have all entries. Its probe stays at
        `next_index`, which begins at the end of the log.
        """
        if self.phase is not ReplicationPhase.SNAPSHOT:
            self._become(ReplicationPhase.PROBE, self.match + 1 if self.match else self.next_index)
        self.probe_sent = False

    def needs_snapshot(self) -> None:
        """Waits for a snapshot, because the log lacks entries that the follower needs."""
        self._become(ReplicationPhase.SNAPSHOT, self.next_index)

    def installed(self, index: int) -> None:
        """Records that the follower has installed a snapshot of the entries up to `index`."""
        self.match = max(self.match, index)
        self._become(ReplicationPhase.PROBE, self.match + 1)

    def _become(self, phase: ReplicationPhase, next_index: int) -> None:
        self.phase = phase
        self.next_index = next_index
        self.probe_sent = False
        self._probes = 0
        self._in_flight.clear()
        self._in_flight_bytes = 0
