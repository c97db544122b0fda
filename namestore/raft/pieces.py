"""The pieces of a snapshot that a follower has requested, and how many more it may request.

Several pieces travel at once, so that a long link is full. But pieces that wait in a queue delay
the heartbeats behind them. The window therefore follows the time that a piece takes beyond the
quickest one, as in TCP Vegas (Brakmo and Peterson 1995): a long link is not a narrow one.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

_PIECES_MAX = 8
_WINDOW_BYTES_MIN = 64 * 1024
# The first piece is small, so that its time is the round trip.
_FIRST_BYTES = 1024


@dataclass(slots=True)
class Piece:
    """A part of a file. `data` is empty until it has arrived."""

    file: int
    offset: int
    length: int
    asked_at: float
    data: bytes = b""


class Pieces:
    """The requests for one snapshot. It has no I/O and no clock.

    Args:
        sizes: The size of each file in bytes.
        piece_bytes_max: The size of the largest piece.
        queue_s_max: How long a piece may wait behind others, in seconds.
    """

    def __init__(self, sizes: Sequence[int], piece_bytes_max: int, queue_s_max: float) -> None:
        self._sizes = sizes
        self._piece_bytes_max = piece_bytes_max
        self._queue_s_max = queue_s_max
        self._asked: list[Piece] = []  # in the order of the files, without gaps
        self._window_bytes = _WINDOW_BYTES_MIN
        self._quickest_s = math.inf
        self._has_retried = False

    def ask(self, file: int, offset: int, now: float) -> Iterator[Piece]:
        """Yields the pieces to request now. The first missing byte is at `offset` in `file`."""
        if self._asked:
            file, offset = self._asked[-1].file, self._asked[-1].offset + self._asked[-1].length
        window, size = self._window_bytes, max(_WINDOW_BYTES_MIN, self._window_bytes // _PIECES_MAX)
        if self._quickest_s == math.inf:
            window = size = min(_FIRST_BYTES, self._piece_bytes_max)
        while file < len(self._sizes) and len(self._asked) < _PIECES_MAX:
            length = min(self._sizes[file] - offset, size, self._piece_bytes_max)
            if length <= 0:
                file, offset = file + 1, 0
                continue
            if self._asked and sum(piece.length for piece in self._asked) + length > window:
                return
            self._asked.append(Piece(file, offset, length, now))
            yield self._asked[-1]
            offset += length

    def arrived(self, file: int, offset: int, data: bytes, now: float) -> list[Piece]:
        """Records a piece. Returns the pieces that can now be stored, in order."""
        asked = self._asked
        piece = next((each for each in asked if (each.file, each.offset) == (file, offset)), None)
        if piece is None or piece.data:
            return []
        piece.data = data
        self._adjust_window(now - piece.asked_at, piece.length)
        if len(data) != piece.length:  # it answers an earlier request, so later ones do not fit
            del asked[asked.index(piece) + 1 :]
            piece.length = len(data)
        ready = []
        while asked and asked[0].data:
            ready.append(asked.pop(0))
        return ready

    def retry(self) -> None:
        """Forgets all requests, because they may be lost."""
        self._asked.clear()
        self._window_bytes, self._has_retried = _WINDOW_BYTES_MIN, True

    def _adjust_window(self, took_s: float, length: int) -> None:
        """Doubles or halves the window within a round trip, unless the queue is about right."""
        # After a retry, an answer may belong to the earlier request and seem too quick (Karn).
        if not self._has_retried or self._quickest_s == math.inf:
            self._quickest_s = min(self._quickest_s, took_s)
        queue_s = took_s - self._quickest_s
        if queue_s > self._queue_s_max:
            self._window_bytes = max(self._window_bytes - length // 2, _WINDOW_BYTES_MIN)
        elif queue_s < self._queue_s_max / 2:
            largest = max(_PIECES_MAX * self._piece_bytes_max, _WINDOW_BYTES_MIN)
            self._window_bytes = min(self._window_bytes + length, largest)
