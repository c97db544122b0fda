"""The window of a snapshot transfer, over a model of a link."""

from collections import deque

import pytest

from namestore.server.engines.raft.chunks import ChunkWindow

CHUNK_BYTES, QUEUE_S = 512 * 1024, 0.3


def transfer(size: int, round_trip_s: float, bytes_per_s: float) -> tuple[float, float]:
    """Returns the bytes per second of a transfer, and the longest queue on the link in seconds."""
    chunks, arrivals = ChunkWindow([size], CHUNK_BYTES, QUEUE_S), deque[tuple[float, int, int]]()
    now = free_at = longest_s = stored = 0
    while stored < size:
        for chunk in chunks.ask(0, stored, now):
            free_at = max(free_at, now) + chunk.length / bytes_per_s
            longest_s = max(longest_s, free_at - now)
            arrivals.append((free_at + round_trip_s, chunk.offset, chunk.length))
        assert len(arrivals) <= 8
        now, offset, length = arrivals.popleft()
        stored += sum(each.length for each in chunks.arrived(0, offset, bytes(length), now))
    return size / now, longest_s


@pytest.mark.parametrize("round_trip_s", (0.001, 0.22, 0.32))
@pytest.mark.parametrize("bytes_per_s", (200e3, 1e6, 12.5e6))
def test_a_transfer_fills_the_link_but_leaves_room_for_heartbeats(
    round_trip_s: float, bytes_per_s: float
) -> None:
    rate, queue_s = transfer(int(10 * bytes_per_s), round_trip_s, bytes_per_s)
    assert rate > 0.45 * bytes_per_s
    assert queue_s < 2 * QUEUE_S


def test_chunks_are_stored_once_and_in_order() -> None:
    """They come from several files, one of them empty, and overtake each other."""
    chunks = ChunkWindow([3, 0, 4], 2, QUEUE_S)
    assert len(list(chunks.ask(0, 0, 0))) == 1
    assert chunks.arrived(0, 0, b"ab", 0)
    asked = [(each.file, each.offset, each.length) for each in chunks.ask(0, 2, 0)]
    assert asked == [(0, 2, 1), (2, 0, 2), (2, 2, 2)]
    assert chunks.arrived(2, 2, b"fg", 0) == chunks.arrived(0, 0, b"ab", 0) == []
    assert [each.data for each in chunks.arrived(0, 2, b"c", 0)] == [b"c"]
    assert [each.data for each in chunks.arrived(2, 0, b"de", 0)] == [b"de", b"fg"]


def test_a_shorter_chunk_than_requested_leaves_no_gap() -> None:
    chunks = ChunkWindow([100], 10, QUEUE_S)
    chunks.arrived(0, next(chunks.ask(0, 0, 0)).offset, bytes(10), 0)
    assert len(list(chunks.ask(0, 10, 0))) == 8
    assert chunks.arrived(0, 10, bytes(4), 0)
    assert next(chunks.ask(0, 14, 0)).offset == 14
