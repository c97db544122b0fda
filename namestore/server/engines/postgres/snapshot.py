"""A view of the state that is a transaction in the database, for reads of any length."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Self

from namestore.errors import NoPostgres
from namestore.server.core.values import StateMeta
from namestore.server.engines.postgres.connections import Failed, Pool, PostgresConnection
from namestore.server.engines.postgres.state import PostgresState
from namestore.server.engines.postgres.tables import Row, Span
from namestore.server.logs import get_logger

_log = get_logger(__name__)

# A scan fetches few rows at first, and then more with each round trip, up to about this size.
_ROWS_FIRST, _ROWS_GROWTH, _ROWS_MAX = 16, 8, 2048
_BYTES_MAX = 1024 * 1024


@contextmanager
def for_callers() -> Iterator[None]:
    """Turns `Failed` into an error for callers, who must not learn about the database."""
    try:
        yield
    except Failed as error:
        _log.debug("postgres.read_failed", reason=str(error))
        raise NoPostgres.now() from None


class TransactionView:
    """Implements `StateView` and `RemoteView`. Reading it blocks; entering and leaving do not.

    The transaction begins with the first read, and keeps a connection until the end.
    """

    def __init__(self, pool: Pool, state: PostgresState) -> None:
        self._pool = pool
        self._state = state
        self._connection: PostgresConnection | None = None
        self._meta: StateMeta | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            self._pool.roll_back(connection)

    @property
    def meta(self) -> StateMeta:
        """See `StateView.meta`."""
        with for_callers():
            return self._begin()[1]

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """See `StateReader.get_many`."""
        with for_callers():
            found = self._state.tables.get(self._begin()[0], keys) if keys else {}
        return list(map(found.get, keys))

    def scan(self, start: bytes, prefix: bytes) -> Iterator[Row]:
        """See `StateReader.scan`."""
        limit = _ROWS_FIRST
        while True:
            with for_callers():
                rows = self._state.tables.scan(self._begin()[0], Span(start, prefix), limit)
            yield from rows
            if len(rows) < limit:
                return
            start = rows[-1][0] + b"\0"
            fitting = limit * _BYTES_MAX // sum(len(key) + len(value) for key, value in rows)
            limit = max(1, min(limit * _ROWS_GROWTH, _ROWS_MAX, fitting))

    def first_rows(self, prefixes: Sequence[bytes], count: int) -> list[list[Row]]:
        """See `RemoteView.first_rows`."""
        with for_callers():
            return self._state.tables.first_rows(self._begin()[0], prefixes, count)

    def _begin(self) -> tuple[PostgresConnection, StateMeta]:
        if self._connection is None:
            self._connection = self._pool.take()
            self._connection.open()
            self._meta = self._state.begin_snapshot(self._connection).meta
        if self._meta is None:
            raise Failed("the transaction could not begin")
        return self._connection, self._meta
