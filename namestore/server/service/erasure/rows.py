"""Reads the rows that concern many owners, at about the cost of reading those of one owner.

Each function also yields None now and then, which gives its caller a chance to pause.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import batched, chain, islice, repeat

from namestore.server.core.queries import View
from namestore.server.storage.interfaces import RemoteView

type Row = tuple[bytes, bytes]

# How many rows a search takes at a time. A row can be a chunk of 256 events.
ROWS_AT_ONCE = 16
# A search offers a pause after those rows, and one more for this many of their bytes.
_BYTES_PER_PAUSE = 4096
# Up to this many texts of one shape are searched one by one, which is then faster than a pattern.
_FEW_TEXTS = 4
_PREFIXES_AT_ONCE = 128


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
    """Yields the rows whose keys begin with one of the prefixes, in order."""
    for prefix, rows in _first_rows(view, prefixes, ROWS_AT_ONCE):
        yield from rows
        if len(rows) == ROWS_AT_ONCE:
            yield from view.scan(rows[-1][0] + b"\0", prefix)
        yield None


def used_prefixes(view: View, prefixes: Iterable[bytes]) -> Iterator[bytes | None]:
    """Yields those of the prefixes with which a key begins, and None for each other one."""
    for prefix, rows in _first_rows(view, prefixes, 1):
        yield prefix if rows else None


def _first_rows(
    view: View, prefixes: Iterable[bytes], count: int
) -> Iterator[tuple[bytes, list[Row]]]:
    """Yields each prefix in order, with its first rows."""
    for some in batched(sorted(set(prefixes)), _PREFIXES_AT_ONCE, strict=False):
        if isinstance(view, RemoteView):
            yield from zip(some, view.first_rows(some, count), strict=True)
        else:
            yield from ((prefix, list(islice(view.scan(prefix, prefix), count))) for prefix in some)


def _common_start(texts: list[bytes]) -> bytes:
    """Returns the bytes with which all texts begin."""
    first, last = min(texts), max(texts)
    while not last.startswith(first):
        first = first[:-1]
    return first
