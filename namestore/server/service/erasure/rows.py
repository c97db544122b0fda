"""Reads the rows that concern many owners, at about the cost of reading those of one owner.

Each function also yields None now and then, which gives its caller a chance to pause.
"""

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import batched, chain, repeat

from namestore.server.core.queries import View

type Row = tuple[bytes, bytes]

# How many rows a search takes at a time. A row can be a chunk of 256 events.
ROWS_AT_ONCE = 16
# A search offers a pause after those rows, and one more for this many of their bytes.
_BYTES_PER_PAUSE = 4096
# Up to this many texts of one shape are searched one by one, which is then faster than a pattern.
_FEW_TEXTS = 4
# Stepping over this many rows costs less than beginning a new scan.
_SKIPPED_ROWS_MAX = 8


class Texts:
    """Finds texts in bytes, at a cost that does not grow with the number of similar texts.

    The owners of a site look alike: all encoded UUIDs have the same first byte and the same length.
    So one pattern cuts out all pieces of that shape, and a set says which of them are wanted.
    """

    def __init__(self, texts: Iterable[bytes]) -> None:
        by_shape: dict[tuple[bytes, int], set[bytes]] = defaultdict(set)
        for text in texts:
            by_shape[text[:1], len(text)].add(text)
        self._few: list[bytes] = []
        self._shapes: list[_Shape] = []
        for similar in by_shape.values():
            if len(similar) <= _FEW_TEXTS:
                self._few += similar
            else:
                self._shapes.append(_Shape(list(similar)))

    def found_in(self, data: bytes) -> list[bytes]:
        """Returns those of the texts that the data contains."""
        found = [text for text in self._few if text in data]
        for shape in self._shapes:
            found += shape.found_in(data)
        return found


class _Shape:
    """Texts of one length, which begin with the same byte."""

    def __init__(self, texts: list[bytes]) -> None:
        start = _common_start(texts)
        end = _common_start([text[::-1] for text in texts])[::-1]
        middle = slice(len(start), len(texts[0]) - len(end))
        self._by_middle = {text[middle]: text for text in texts}
        # Two pieces can overlap, so a match consumes only their first byte.
        first, rest = re.escape(start[:1]), re.escape(start[1:])
        length = middle.stop - middle.start
        self._pattern = re.compile(b"(?s)%b(?=%b(.{%d})%b)" % (first, rest, length, re.escape(end)))

    def found_in(self, data: bytes) -> list[bytes]:
        middles = self._by_middle.keys() & self._pattern.findall(data)
        return [self._by_middle[middle] for middle in middles]


def containing(texts: Texts, rows: Iterable[Row]) -> Iterator[Row | None]:
    """Yields the rows whose key or value contains one of the texts.

    Finding bytes is much cheaper than decoding. Most rows are small and contain none of the texts,
    so it is cheaper still to search several rows at once.
    """
    for some in batched(rows, ROWS_AT_ONCE, strict=False):
        joined = b"".join(chain.from_iterable(some))
        if found := texts.found_in(joined):
            for key, value in some:
                if any(text in key or text in value for text in found):
                    yield key, value
        yield from repeat(None, 1 + len(joined) // _BYTES_PER_PAUSE)


def with_prefixes(view: View, prefixes: Iterable[bytes]) -> Iterator[Row | None]:
    """Yields the rows whose keys begin with one of the prefixes, in order.

    No prefix may begin with another. On PostgreSQL, each scan is a statement. So one scan serves
    all prefixes that have few rows between them, as most scopes do in a namespace without scopes.
    """
    wanted = sorted(set(prefixes))
    shared_start = _common_start(wanted)
    next_place = 0
    while next_place < len(wanted):
        skipped = 0
        for key, value in view.scan(wanted[next_place], shared_start):
            next_place = bisect_right(wanted, key)
            if key.startswith(wanted[next_place - 1]):
                yield key, value
                continue
            yield None
            skipped += 1
            if skipped == _SKIPPED_ROWS_MAX or next_place == len(wanted):
                break
        else:
            return


def _common_start(texts: list[bytes]) -> bytes:
    """Returns the bytes with which all texts begin."""
    first, last = min(texts, default=b""), max(texts, default=b"")
    while not last.startswith(first):
        first = first[:-1]
    return first
