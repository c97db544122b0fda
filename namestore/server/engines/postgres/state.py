"""The state in the database, as one node sees it, and whether it can be trusted.

A database loses commits if an asynchronous standby is promoted, or if a backup is restored. It
would then grant their names again.

Invariant: no rows are used from a state that may lack commits, until the registry is closed.
"""

import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial

from msgspec import structs

from namestore.server.core.closing import CAUSES
from namestore.server.core.commands import (
    Claim,
    Close,
    Command,
    Entry,
    Register,
    Repair,
    decode_command,
    encode_command,
    names_count,
    single_claims,
    subset,
)
from namestore.server.core.state_machine import Applied, apply_entry
from namestore.server.core.values import Cause, StateMeta
from namestore.server.engines.interface import Changed
from namestore.server.engines.log_clock import LogClock, uptime_s
from namestore.server.engines.postgres.connections import Failed, PostgresConnection
from namestore.server.engines.postgres.hosts import PostgresHosts
from namestore.server.engines.postgres.prefetch import PrefetchedView, Prefetcher
from namestore.server.engines.postgres.tables import Fetched, Head, Span, Tables
from namestore.server.logs import get_logger

Position = tuple[int, int]

_log = get_logger(__name__)

# Together longer than the clocks of CockroachDB may differ.
_SNAPSHOT_ATTEMPTS, _SNAPSHOT_PAUSE_S = 60, 0.01


class Lost(Failed):
    """The state may lack commits, and the registry is not closed yet."""


class Overtaken(Exception):
    """Other nodes keep committing while this one reads."""


class PostgresState:
    """Reads and changes the state. Thread-safe. Its methods raise `Failed`.

    Args:
        tables: The tables.
        head: A head that was read from them.
        hosts: Judges the servers that answer.

    Attributes:
        tables: As given.
        last: The head that this node has read last.
        meta: The newest metadata that this node has seen.
        clock: The log's clock, which the engine keeps.
        changed: Called when the revision has grown.
    """

    def __init__(self, tables: Tables, head: Head, hosts: PostgresHosts) -> None:
        self.tables = tables
        self.meta = StateMeta()
        self.clock = LogClock(uptime_s)
        self.changed: Changed | None = None
        self._hosts = hosts
        self._rounds = Prefetcher()
        self._lock = threading.Lock()
        self.last = head
        # A statement that begins now must find at least this position. An index of 0 stands for a
        # term that must begin, because the state went back.
        self._floor: Position = (0, 0)

    def head(self, connection: PostgresConnection) -> Head:
        """Reads the head."""
        return self._fetch(connection, (), {}).head

    def check_server(self, connection: PostgresConnection) -> None:
        """Checks the server of a connection that reads nothing. See `PostgresHosts.check`."""
        self._hosts.check(connection, self.tables.questions.ask(connection))

    def read[T](self, connection: PostgresConnection, function: Callable[[PrefetchedView], T]) -> T:
        """Runs a function without side effects on the present state."""
        return self._rounds.run(function, self._guessed_head(), partial(self._fetch, connection))

    def read_from_memory[T](self, function: Callable[[PrefetchedView], T]) -> T | None:
        """See `Prefetcher.from_memory`."""
        return self._rounds.from_memory(function, self._guessed_head())

    def begin_snapshot(self, connection: PostgresConnection) -> Head:
        """Begins a transaction that sees every commit that this node has seen."""
        floor = self._floor
        for _ in range(_SNAPSHOT_ATTEMPTS):
            head = self.tables.begin_snapshot(connection)
            self._hosts.check(connection, head.server)
            if head.position >= floor:
                return self._accept(head, floor)
            connection.run("ROLLBACK")
            time.sleep(_SNAPSHOT_PAUSE_S)
        raise Failed("its state is older than what this node has seen")

    def decide(
        self, connection: PostgresConnection, commands: Sequence[bytes]
    ) -> tuple[Head, Applied]:
        """Runs commands on the present state, for `commit`. Changes nothing.

        Raises:
            InvalidRequest: The commands need too many round trips.
            Overtaken: Two other commits happened in between, so more are likely to follow.
            Failed: Also if the commit would lack the standby that it needs.
        """
        tokens = set()

        def fetch(keys: Collection[bytes], spans: Mapping[Span, int]) -> Fetched:
            fetched = self._fetch(connection, keys, spans)
            if self._hosts.lacks_standby(fetched.head.server):
                raise Failed("it has no synchronous standby")
            tokens.add(fetched.head.token)
            if len(tokens) > 2:
                raise Overtaken
            return fetched

        def parts() -> Iterator[Callable[[PrefetchedView], object]]:
            for command in commands:
                for part in _split(decode_command(command)):
                    yield partial(self._apply, commands=[encode_command(part)])

        return self._rounds.run(
            partial(self._apply, commands=commands), self._guessed_head(), fetch, parts
        )

    def commit(self, connection: PostgresConnection, head: Head, applied: Applied) -> bool:
        """Stores the changes. Returns False, without effect, if another node was faster."""
        # Without a standby, only `close_registry` gets here, whose commit grants nothing.
        needs_standby = self._hosts.config.needs_standby and head.server.has_standby
        is_done = self.tables.commit(connection, head, applied.changes, needs_standby=needs_standby)
        if is_done:
            # The commit may have waited for long, and a newer primary may be known by now.
            self._hosts.check(connection, head.server)
            self._advance(applied.meta)
        return is_done

    def adopt(self, head: Head, meta: StateMeta) -> bool:
        """Notes a commit of another node at the place of `head`. False: it must not count."""
        if self._hosts.problem("", head.server):
            return False
        self._advance(meta)
        return True

    def close_registry(self, connection: PostgresConnection) -> None:
        """Closes the registry in a new term, unless another node has done so."""
        floor = self._floor

        def close(rows: PrefetchedView) -> tuple[Head, Applied, Cause] | None:
            if (cause := self._loss(rows.head, floor)) is None:
                return None
            term = max(rows.meta.applied_term + 1, floor[0])
            return *self._apply(rows, [encode_command(Close(cause))], term), cause

        closing = self._rounds.run(close, self._guessed_head(), partial(self._read, connection))
        if closing is not None:
            head, applied, cause = closing
            if self.commit(connection, head, applied):
                reason, revision = CAUSES[cause], head.meta.revision
                _log.error("postgres.may_have_lost_commits", reason=reason, revision=revision)

    def _read(
        self, connection: PostgresConnection, keys: Collection[bytes], spans: Mapping[Span, int]
    ) -> Fetched:
        """Reads from a server that may be used. Its state may still lack commits."""
        fetched = self.tables.fetch(connection, keys, spans)
        self._hosts.check(connection, fetched.head.server)
        return fetched

    def _fetch(
        self, connection: PostgresConnection, keys: Collection[bytes], spans: Mapping[Span, int]
    ) -> Fetched:
        floor = self._floor
        fetched = self._read(connection, keys, spans)
        self._accept(fetched.head, floor)
        return fetched

    def _accept(self, head: Head, floor: Position) -> Head:
        """Checks a head. `floor` is from before it was read."""
        if head.position < floor and floor[1]:
            with self._lock:  # later commits of other nodes must not hide this
                self._floor = max(self._floor, (floor[0] + 1, 0))
        if cause := self._loss(head, floor):
            raise Lost(f"the registry is being closed, because {CAUSES[cause]}")
        self.last = head
        self._advance(head.meta)
        return head

    def _loss(self, head: Head, floor: Position) -> Cause | None:
        """Returns why the state may lack commits, or None."""
        is_behind, is_new_timeline = head.position < floor, head.place != head.written_at
        if head.place.rpartition("/")[0] != head.written_at.rpartition("/")[0]:
            return Cause.TABLES_COPIED
        if head.row_version != head.written_by or head.seal != head.token.hex():
            return Cause.ROWS_REPLACED
        if is_new_timeline and head.server.is_recovered:
            return Cause.DATABASE_RECOVERED
        if is_behind:
            return Cause.PROMOTED_TOO_EARLY if is_new_timeline else Cause.COMMITS_LOST
        return Cause.PROMOTED if is_new_timeline and not self._hosts.config.is_lossless else None

    def _advance(self, meta: StateMeta) -> None:
        with self._lock:
            before = self.meta
            if (meta.applied_term, meta.applied_index) < self._floor:
                return
            self.meta, self._floor = meta, (meta.applied_term, meta.applied_index)
        if meta.revision != before.revision and (changed := self.changed):
            changed()

    def _guessed_head(self) -> Head:
        return replace(self.last, meta=self.meta)

    def _apply(
        self, rows: PrefetchedView, commands: Sequence[bytes], term: int = 0
    ) -> tuple[Head, Applied]:
        term = term or rows.meta.applied_term
        entry = Entry(self.clock.reading_ms(), commands)
        return rows.head, apply_entry(rows, rows.meta, rows.meta.applied_index + 1, term, entry)


def _split(command: Command) -> list[Command]:
    """Returns a command for each name of a command. Only used to guess keys."""
    if isinstance(command, Claim):  # without `follows`, which may have grown beyond its limit
        return [
            structs.replace(claim, candidates=claim.candidates[place : place + 1], follows=())
            for claim in single_claims(command)
            for place in range(len(claim.candidates) or 1)
        ]
    places = range(names_count(command))
    if len(places) == 1:
        return [command]
    if isinstance(command, Repair):
        return [structs.replace(command, command=part) for part in _split(command.command)]
    if isinstance(command, Register):
        return [subset(command, [place]) for place in places]
    field = command.__struct_fields__[0]
    return [structs.replace(command, **{field: (each,)}) for each in getattr(command, field)]
