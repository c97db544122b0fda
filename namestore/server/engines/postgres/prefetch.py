"""Runs a function of the state with few round trips, without knowing which keys it reads.

The function first runs without any rows. Each key that it asks for is noted, and gets a guessed
value. One statement then fetches all noted keys, and the function runs again. This repeats until it
asks for nothing new. A wrong guess costs a round trip, and nothing else.

Invariant: a result counts only if every value that the function saw came from one statement.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from namestore.errors import InvalidRequest
from namestore.server.core import keys
from namestore.server.core.values import StateMeta
from namestore.server.engines.postgres.tables import Fetched, Head, Row, Span

Fetch = Callable[[Collection[bytes], Mapping[Span, int]], Fetched]

_SPAN_ROWS_FIRST, _SPAN_GROWTH = 8, 16
_REMEMBERED_MAX = 4096
# More than the longest chain of redirects needs.
_ROUNDS_MAX = 64
# Most functions need no more rounds than this. Running their parts would cost more than it saves.
_ROUNDS_BEFORE_PARTS = 3

# The guesses. All other keys are guessed to be absent, as those of a new name are.
# Policies rarely change, and decide which other keys are read.
_REMEMBERED = keys.NAMESPACE_PREFIX
# A command that lowers a missing counter fails, and hides the keys that it would read next.
_COUNTERS = (keys.NAME_COUNT_PREFIX, keys.OWNER_COUNT_PREFIX)
_MANY = keys.number(1 << 32)
# The oldest chunks of events are removed one after another. Each round reads twice as many.
_READ_AHEAD, _READ_AHEAD_ROWS_FIRST, _READ_AHEAD_ROWS_MAX = keys.EVENTS_PREFIX, 4, 256


@dataclass(slots=True)
class _WantedKeys:
    """All that the function has asked for: keys, and the number of rows of each span."""

    keys: set[bytes] = field(default_factory=set)
    spans: dict[Span, int] = field(default_factory=dict)


class PrefetchedView:
    """A `StateView` without I/O, for one run of the function.

    Attributes:
        head: The head at the time of the rows.
        is_complete: False once a value was guessed.
    """

    def __init__(
        self,
        fetched: Fetched,
        wanted: _WantedKeys,
        guess: Callable[[set[bytes]], dict[bytes, bytes]],
    ) -> None:
        self.head = fetched.head
        self.is_complete = True
        self._wanted = wanted
        self._guess = guess
        self._spans = {span: (rows, wanted.spans[span]) for span, rows in fetched.spans.items()}
        self._values: dict[bytes, bytes | None] = dict.fromkeys(wanted.keys)
        self._values.update(fetched.values)
        for rows in fetched.spans.values():
            self._values.update(rows)
        # The prefixes of which all rows are here.
        self._whole = tuple(
            span.prefix
            for span, (rows, limit) in self._spans.items()
            if span.start <= span.prefix and len(rows) < limit
        )

    @property
    def meta(self) -> StateMeta:
        """See `StateView.meta`."""
        return self.head.meta

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """See `StateReader.get_many`."""
        unknown = set(keys).difference(self._values)
        if self._whole:
            unknown = {key for key in unknown if not key.startswith(self._whole)}
        if unknown:
            self.is_complete = False
            self._wanted.keys |= unknown
            self._values.update(self._guess(unknown))
        return list(map(self._values.get, keys))

    def scan(self, start: bytes, prefix: bytes) -> Iterator[Row]:
        """See `StateReader.scan`."""
        span = Span(start, prefix)
        rows, limit = self._spans.get(span, ([], 0))
        yield from rows
        if len(rows) == limit:
            self.is_complete = False
            self._wanted.spans[span] = limit * _SPAN_GROWTH or _SPAN_ROWS_FIRST


class Prefetcher:
    """Runs functions, and remembers the policies that they read. Thread-safe."""

    def __init__(self) -> None:
        self._remembered: dict[bytes, bytes | None] = {}

    def run[T](
        self,
        function: Callable[[PrefetchedView], T],
        last: Head,
        fetch: Fetch,
        parts: Callable[[], Iterable[Callable[[PrefetchedView], object]]] = tuple,
    ) -> T:
        """Returns the result of a function on the present state, or raises its error.

        Args:
            function: It runs at least twice, so it must be deterministic and have no side effects.
            last: A recent head, for the first guess.
            fetch: Reads keys and spans in one statement.
            parts: Returns functions that each read a part of the same keys. A guess can end
                `function` early: it fails, or takes a candidate that only seems free. The parts
                find the keys that it would have read next.

        Raises:
            InvalidRequest: The function needs too many rounds.
        """
        wanted = _WantedKeys()
        with suppress(Exception):
            function(PrefetchedView(Fetched(last, {}, {}), wanted, self._policies))
        for number in range(1, _ROUNDS_MAX + 1):
            rows = PrefetchedView(self._fetch(wanted, fetch), wanted, self._policies_and_counters)
            try:
                result = function(rows)
            except Exception:
                if rows.is_complete:
                    raise
            else:
                if rows.is_complete:
                    return result
                if number < _ROUNDS_BEFORE_PARTS:
                    continue
            for part in parts():
                with suppress(Exception):
                    part(rows)
        raise InvalidRequest(
            f"this call needs more than {_ROUNDS_MAX} round trips to the database, and was not "
            "applied; send fewer names at once"
        )

    def from_memory[T](self, function: Callable[[PrefetchedView], T], last: Head) -> T | None:
        """Runs a function on the remembered policies. Returns None if it reads anything else."""
        wanted, remembered = _WantedKeys(), self._remembered
        result = function(PrefetchedView(Fetched(last, {}, {}), wanted, self._policies))
        return result if not wanted.spans and wanted.keys <= remembered.keys() else None

    def _fetch(self, wanted: _WantedKeys, fetch: Fetch) -> Fetched:
        special = [key for key in wanted.keys if key.startswith((_REMEMBERED, _READ_AHEAD))]
        if last := max((key for key in special if key.startswith(_READ_AHEAD)), default=None):
            earlier = sum(span.prefix == _READ_AHEAD for span in wanted.spans)
            rows = min(_READ_AHEAD_ROWS_FIRST << earlier, _READ_AHEAD_ROWS_MAX)
            wanted.spans.setdefault(Span(last, _READ_AHEAD), rows)
        fetched = fetch(wanted.keys, wanted.spans)
        read = {key: fetched.values.get(key) for key in special if key.startswith(_REMEMBERED)}
        if not read.items() <= self._remembered.items():
            # Replaced instead of changed, because other threads read it.
            is_full = len(self._remembered) >= _REMEMBERED_MAX
            self._remembered = read if is_full else self._remembered | read
        return fetched

    def _policies(self, unknown: set[bytes]) -> dict[bytes, bytes]:
        remembered = self._remembered
        return {key: value for key in remembered.keys() & unknown if (value := remembered[key])}

    def _policies_and_counters(self, unknown: set[bytes]) -> dict[bytes, bytes]:
        counters = {key: _MANY for key in unknown if key.startswith(_COUNTERS)}
        return counters | self._policies(unknown)
