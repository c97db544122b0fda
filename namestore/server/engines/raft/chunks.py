"""The chunks of a snapshot that a follower has requested, and how many more it may request.

Several chunks travel at once, so that a long link is full. But chunks that wait in a queue delay
the heartbeats behind them. The window therefore follows the time that a chunk takes beyond the
quickest one, as in TCP Vegas (Brakmo and Peterson 1995): a long link is not a narrow one.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

_CHUNKS_MAX = 8
_WINDOW_BYTES_MIN = 64 * 1024
# The first chunk is small, so that its time is the round trip.
_FIRST_BYTES = 1024


@dataclass(slots=True)
class RequestedChunk:
    """A part of a file. `data` is empty until it has arrived."""

    file: int
    offset: int
    length: int
    asked_at: float
    data: bytes = b""


class ChunkWindow:
    """The requests for one snapshot. It has no I/O and no clock.

    Args:
        sizes: The size of each file in bytes.
        chunk_bytes_max: The size of the largest chunk.
        queue_s_max: How long a chunk may wait behind others, in seconds.
    """

    def __init__(self, sizes: Sequence[int], chunk_bytes_max: int, queue_s_max: float) -> None:
        self._sizes = sizes
        self._chunk_bytes_max = chunk_bytes_max
        self._queue_s_max = queue_s_max
        self._asked: list[RequestedChunk] = []  # in the order of the files, without gaps
        self._window_bytes = _WINDOW_BYTES_MIN
        self._quickest_s = math.inf
        self._has_retried = False

    def ask(self, file: int, offset: int, now: float) -> Iterator[RequestedChunk]:
        """Yields the chunks to request now. The first missing byte is at `offset` in `file`."""
        if self._asked:
            file, offset = self._asked[-1].file, self._asked[-1].offset + self._asked[-1].length
        window, size = self._window_bytes, max(_WINDOW_BYTES_MIN, self._window_bytes // _CHUNKS_MAX)
        if self._quickest_s == math.inf:
            window = size = min(_FIRST_BYTES, self._chunk_bytes_max)
        while file < len(self._sizes) and len(self._asked) < _CHUNKS_MAX:
            length = min(self._sizes[file] - offset, size, self._chunk_bytes_max)
            if length <= 0:
                file, offset = file + 1, 0
                continue
            if self._asked and sum(chunk.length for chunk in self._asked) + length > window:
                return
            self._asked.append(RequestedChunk(file, offset, length, now))
            yield self._asked[-1]
            offset += length

    def arrived(self, file: int, offset: int, data: bytes, now: float) -> list[RequestedChunk]:
        """Records a chunk. Returns the chunks that can now be stored, in order."""
        asked = self._asked
        chunk = next((each for each in asked if (each.file, each.offset) == (file, offset)), None)
        if chunk is None or chunk.data:
            return []
        chunk.data = data
        self._adjust_window(now - chunk.asked_at, chunk.length)
        if len(data) != chunk.length:  # it answers an earlier request, so later ones do not fit
            del asked[asked.index(chunk) + 1 :]
            chunk.length = len(data)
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
            largest = max(_CHUNKS_MAX * self._chunk_bytes_max, _WINDOW_BYTES_MIN)
            self._window_bytes = min(self._window_bytes + length, largest)
