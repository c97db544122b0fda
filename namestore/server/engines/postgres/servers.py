"""What a server of the database says about itself, and whether its settings are safe."""

import json
from dataclasses import dataclass
from datetime import datetime
from typing import Any, NamedTuple

from namestore.server.config import PostgresConfig
from namestore.server.engines.postgres.connections import Failed, PostgresConnection

# With another value, PostgreSQL can lose rows after it has confirmed their commit. A session cannot
# change these settings. Those that it can change are set in each commit; see `tables`.
_SAFE = {
    "fsync": "on",
    "full_page_writes": "on",
    "data_sync_retry": "off",
    "zero_damaged_pages": "off",
    "ignore_checksum_failure": "off",
}
_TARGETS = [f"recovery_target{kind}" for kind in ("", "_lsn", "_name", "_time", "_xid")]

# After a promotion, only the first function knows the new timeline. The next checkpoint moves it to
# the second, so the order matters. Unlike `pg_current_wal_lsn`, both also work on a standby.
_TIMELINE = (
    "greatest((pg_control_recovery()).min_recovery_end_timeline, "
    "(pg_control_checkpoint()).timeline_id)"
)
# Without senders of the log, PostgreSQL ignores the names of its standbys.
_HAS_STANDBY = (
    "(current_setting('synchronous_standby_names') <> '' "
    "AND current_setting('max_wal_senders') <> '0')"
)
# When a statement began, if the settings make its commit wait for a standby. Otherwise NULL.
WAITS_SINCE = f"CASE WHEN {_HAS_STANDBY} THEN now() END"
_STARTED = "extract(epoch FROM pg_postmaster_start_time())::text"
_HAS_STREAMED = "pg_last_wal_receive_lsn() IS NOT NULL"
# SQLSTATE classes with which a managed service refuses a function (PostgreSQL, appendix A).
_NOT_OFFERED = ("0A", "42", "55", "P0", "XX")


@dataclass(frozen=True, slots=True)
class PostgresServer:
    """One server at one moment.

    Attributes:
        system: The same for a primary and its standbys.
        timeline: Grows with each promotion or recovery. 0: the server does not say.
        started: When it started. This tells servers apart that have several addresses.
        is_writable: Whether it is a primary that accepts writes.
        is_recovered: Whether its timeline began with a recovery from a backup, if it is new.
        has_standby: Whether commits wait for a standby.
        unsafe: The settings that can lose commits.
    """

    system: str
    timeline: int
    started: str
    is_writable: bool
    is_recovered: bool
    has_standby: bool
    unsafe: tuple[str, ...]

    @classmethod
    def of(cls, facts: list[Any]) -> PostgresServer:
        """Reads the value of `Questions.facts`."""
        system, timeline, started, is_writable, is_recovered, has_standby, settings = facts
        found = zip(_SAFE.items(), settings, strict=False)
        unsafe = tuple(name for (name, safe), value in found if value != safe)
        return cls(system, timeline, started, is_writable, is_recovered, has_standby, unsafe)

    def danger(self, config: PostgresConfig) -> str:
        """Returns why it may lose a commit unnoticed, with the remedy, or ""."""
        if self.unsafe and not config.durable_storage:
            name = self.unsafe[0]
            return (
                f"{name} is not {_SAFE[name]}, so a crash can lose names; run: ALTER SYSTEM SET "
                f"{name} = {_SAFE[name]}. If a managed service makes commits durable in another "
                "way, set durable_storage = true under [postgres]"
            )
        if not self.timeline and not config.is_lossless:
            return (
                "it does not tell its timeline, so a failover can lose names unnoticed; if its "
                'failovers lose no commit, set failover = "lossless" under [postgres]'
            )
        return ""


class Questions(NamedTuple):
    """SQL that a server can answer: two fields of `PostgresServer`, and all of them in JSON."""

    system: str
    timeline: str
    facts: str

    def ask(self, connection: PostgresConnection) -> PostgresServer:
        """Asks in one round trip. Raises `Failed`."""
        return PostgresServer.of(json.loads(connection.run(f"SELECT {self.facts}::text")[0][0]))


def examine(connection: PostgresConnection) -> tuple[Questions, PostgresServer]:
    """Connects, and finds the most that the server answers. Raises `Failed`."""
    connection.open()
    if connection.is_cockroach:  # its machines are equal, and agree on every commit
        system = "'0'::text"  # only its internal functions tell the id, and it may refuse those
        facts = f"json_build_array({system}, 1, '', true, false, true, json_build_array())"
        questions = Questions(system, "1", facts)
        return questions, questions.ask(connection)
    for questions in (_questions(_TIMELINE, _HAS_STREAMED), _questions(_TIMELINE, "false")):
        try:
            return questions, questions.ask(connection)
        except Failed as error:
            if not error.sqlstate.startswith(_NOT_OFFERED):
                raise
            connection.open()
    questions = _questions("0", "false")
    return questions, questions.ask(connection)


def check_commit_waited(
    connection: PostgresConnection, server: PostgresServer, since: datetime | None
) -> None:
    """Raises `Failed`, without a `sqlstate`, if a commit may not have waited for a standby.

    When its standbys are removed from the settings, PostgreSQL ends the wait of a commit without a
    warning. They may be back a moment later. So the settings must not have been reloaded since the
    commit began. This assumes that the server's clock is not set back meanwhile.

    Behind a pooler, another session than that of the commit can answer:

    - An idle session reloads before it answers. PostgreSQL signals all sessions before the
      checkpointer, which ends the waits. If that reload was due from before the commit, the doubt
      is needless, and the writer commits once more.
    - A new session inherits the settings, and the time of their reload, from the server's main
      process, which reloads first.
    - A session on another server, as after a failover, knows nothing about the commit.

    Args:
        connection: The connection that has committed.
        server: The server that has answered the read before the commit.
        since: The value of `WAITS_SINCE` in the commit.
    """
    doubt = "a commit may not have waited for a synchronous standby"
    if since is None:
        raise Failed(doubt)
    # After the clock was set back by an hour, the last reload can seem to lie in the future.
    # Without the upper bound, no commit would count for that hour.
    question = f"""
        SELECT {_STARTED} = %(started)s AND {_HAS_STANDBY}
            AND pg_conf_load_time() NOT BETWEEN %(since)b AND clock_timestamp()
    """
    try:
        [(has_waited,)] = connection.run(question, {"started": server.started, "since": since})
    except Failed as error:
        # The writer would take the code of this error as proof that the commit was undone.
        raise Failed(f"{doubt}: {error}") from None
    if not has_waited:
        raise Failed(doubt)


def _questions(timeline: str, has_streamed: str) -> Questions:
    def settings(*names: str) -> str:
        return ", ".join(f"current_setting('{name}')" for name in names)

    system = "(pg_control_system()).system_identifier::text"
    facts = f"""json_build_array(
        {system}, {timeline}, {_STARTED},
        NOT pg_is_in_recovery() AND {settings("default_transaction_read_only")} = 'off',
        (NOT ({has_streamed}) AND {settings("restore_command")} <> '')
            OR concat({settings(*_TARGETS)}) <> '',
        {_HAS_STANDBY}, json_build_array({settings(*_SAFE)})
    )"""
    return Questions(system, timeline, facts)
