"""The table of claims in each kind of database, and what it tells about a claim's transaction.

When Alice signs up, her transaction inserts a random *claim id* into `namestore_claims`, and claims
her name at the registry under that id. If her process dies, another one must *settle* the claim:
tell the registry whether the transaction has committed. A query cannot tell an open transaction
from one that has rolled back, because it sees the id of neither. So that process *probes*: it tries
to insert the same id, and undoes the insert.

    the insert           the claim's transaction
    waits                is OPEN
    violates the key     has COMMITTED
    succeeds             has ROLLED_BACK, or ran ELSEWHERE

ELSEWHERE is for copies. A dump of the database eu is loaded for tests, and keeps the *label* "eu".
It lacks the ids of the original's new claims, and must not conclude that they have rolled back. So
an id has the form `<origin>.<identity>.<random digits>`:

- The *origin* says which table has the id. It is computed from facts that a dump does not keep.
- The *identity* is what the registry knows the database by; it refuses calls with another one.
  PostgreSQL's is computed, too. The others store a random one in the table `namestore_state`.

A *sweep* settles the claims of dead processes, about once a minute. `ClaimsTable` has the common
steps. Read it with `_PostgreSQL` first, and skip SQLite and MySQL.

Invariants: every statement names the table with its schema, so all tenants of a database share it.
A missing id means a rollback only in the database that made the claim. `ClaimsTable.committed`
returns an id only when a crash cannot undo its commit.
"""

from __future__ import annotations

import hashlib
import os
import re
import secrets
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from enum import Enum, auto
from functools import cached_property
from pathlib import Path
from typing import Protocol

from namestore.client import for_tests as _test_registries
from namestore.errors import ConfigError

# Its only column is `id varchar(64) PRIMARY KEY`.
TABLE = "namestore_claims"
# Its columns are such an `id`, and `value varchar(255) NOT NULL`. It has the sweeps' positions and,
# except on PostgreSQL, the database's identity.
STATE = "namestore_state"
# The schema of `namestore.contrib.protect`, which has its own such table.
PROTECT_SCHEMA = "namestore_protect"
# Makes the commit of this transaction wait for the disk, on PostgreSQL.
COMMIT_SYNCHRONOUSLY = (
    "SELECT set_config('synchronous_commit', 'on', true) "
    "WHERE current_setting('synchronous_commit') = 'off'"
)

NO_SCHEMA = "1049"  # MySQL says so only to a user who could use it
# The codes for a missing schema, table or column. Those for a missing privilege are others.
MISSING = (NO_SCHEMA, "1146", "1054", "42P01", "42703", "SQLITE_ERROR")

# Without the characters that have a meaning in quoted names, or for placeholders.
_SCHEMA = re.compile(r"""[^"'`:%\\\0]{1,64}""")
_SERIALIZATION_FAILURE = "40001"
_SETTINGS = 'attach(schema=…) or NAMESTORE["SCHEMA"]'


class Connection(Protocol):
    """The connection to the database that has the rows. Never a read replica."""

    @property
    def vendor(self) -> str:
        """One of `VENDORS`."""
        ...

    @property
    def schema(self) -> str | None:
        """The schema of the table of claims, the same for all tenants.

        None: `public` on PostgreSQL, and `main` on SQLite. MySQL and MariaDB need one.
        """
        ...

    @property
    def in_transaction(self) -> bool:
        """True if a transaction has begun."""
        ...

    def execute(self, sql: str, parameters: Mapping[str, str]) -> Sequence[str]:
        """Runs a statement with placeholders like `:id`. Returns the first column of its rows.

        It raises the driver's error, or an error whose `__cause__` leads to it.
        """
        ...

    def atomic(self) -> AbstractContextManager[object]:
        """Begins a transaction, or a savepoint inside one. An exception rolls it back."""
        ...

    def atomic_statement(self) -> AbstractContextManager[object]:
        """Like `atomic`, for one statement. In autocommit, that needs no BEGIN and no COMMIT."""
        ...


class TransactionState(Enum):
    """What became of the transaction of a claim."""

    OPEN = auto()
    COMMITTED = auto()  # or it is the transaction that asks
    ROLLED_BACK = auto()
    ELSEWHERE = auto()  # in another database with the same label


class ClaimsTable(ABC):
    """The table of claims, for one operation on one connection. `table_of` creates it."""

    # What the code of an error of a probe says about the transaction.
    _MEANINGS: Mapping[str, TransactionState]
    _SCHEMA_DEFAULT = ""
    _QUOTE = '"'
    _KEEP_EXISTING = "ON CONFLICT DO NOTHING"
    # The first statement of `reading`, if it needs one.
    _BEFORE_READING = ""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._schema = connection.schema or self._SCHEMA_DEFAULT
        check_schema(self._schema)
        self._name, self._state = self.beside(TABLE), self.beside(STATE)
        self._stored_identity = f"SELECT value FROM {self._state} WHERE id = 'identity'"
        self._identity: str | None = None  # `_describe` sets it, which saves a statement
        self.replaced: set[str] = set()  # the identities whose claims this database has inherited

    def beside(self, table: str) -> str:
        """Returns the name for SQL of a table in the same schema."""
        return f"{self._QUOTE}{self._schema}{self._QUOTE}.{table}"

    def origin(self) -> str:
        """Returns a text that differs between databases, also between an original and its dump.

        Raises:
            ConfigError: The table is missing, or claims are not safe in this database.
        """
        return _hashed(self._describe())

    def identity(self) -> str:
        """Returns the database's identity. It is empty until `lasting_identity` has stored one."""
        if self._identity is None:
            with self._connection.atomic_statement():
                self._describe()
        return self._identity or ""

    def lasting_identity(self) -> str:
        """Like `identity`, but stores a missing one, unless a rollback could still undo that."""
        if not self.identity() and not self._connection.in_transaction:
            self.change_state("identity", "", secrets.token_hex(6))
            self._identity = self.state("identity")
        return self.identity()

    def has_new_identity(self) -> bool:
        """Returns True if another connection has stored the identity since this one found none."""
        return False

    def id_prefix(self) -> str:
        """Returns how the id of a new claim begins. Raises `ConfigError` like `origin`."""
        return f"{self.origin()}.{self.identity()}."

    def recall_identity(self, claim_id: str) -> None:
        """Takes the identity from the id of a claim that this connection has made."""
        if claim_id.count(".") == 2:
            self._identity = claim_id.split(".")[1]

    @contextmanager
    def reading(self) -> Iterator[None]:
        """A transaction whose queries wait for no writer, and see all committed rows or fail."""
        is_outermost = not self._connection.in_transaction
        with self._connection.atomic():
            if is_outermost and self._BEFORE_READING:
                self._run(self._BEFORE_READING)
            yield

    def state(self, key: str) -> str:
        """Returns a value in the table of state. It is empty if there is none."""
        with needing(self._state), self._connection.atomic_statement():
            return "".join(self._run(f"SELECT value FROM {self._state} WHERE id = :id", id=key))

    def change_state(self, key: str, before: str, value: str) -> None:
        """Sets a key in the table `namestore_state` to `value`, if it still has the value `before`.

        An empty `before` means that the key does not exist yet, and is inserted.

        The comparison matters after a failover. A sweep stores here how far it has checked the
        registry's changes against the rows. If a failover rewinds that position while a sweep runs,
        the sweep must not overwrite it, or the lost commits would never be checked.

        If another transaction is writing the key, this function may change nothing, and raises no
        error. A later call tries again.
        """
        if value == before:
            return
        parameters = {"id": key, "value": value}
        if before:
            sql = f"UPDATE {self._state} SET value = :value WHERE id = :id AND value = :before"
            parameters["before"] = before
        else:
            insert = f"INSERT INTO {self._state} (id, value) VALUES (:id, :value)"
            sql = f"{insert} {self._KEEP_EXISTING}"
        try:
            with self._connection.atomic_statement():
                self._run(sql, **parameters)
        except Exception as error:  # those of any database driver
            # `_MEANINGS` has this database's codes for a lock conflict and for a duplicate key.
            is_conflict = code_of(error) in (*self._MEANINGS, _SERIALIZATION_FAILURE)
            if not is_conflict:
                raise

    def insert(self, claim_id: str) -> None:
        """Inserts an id."""
        self._run(f"INSERT INTO {self._name} (id) VALUES (:id)", id=claim_id)

    def delete_one(self, claim_id: str) -> None:
        """Deletes an id that this transaction has inserted or locked."""
        self._run(f"DELETE FROM {self._name} WHERE id = :id", id=claim_id)

    def has(self, claim_id: str) -> bool:
        """Returns True if the transaction sees an id. Only `probe` can tell why it does not."""
        return bool(self._run(f"SELECT id FROM {self._name} WHERE id = :id", id=claim_id))

    @abstractmethod
    def committed(self, among: Sequence[str] | None = None) -> Sequence[str]:
        """Returns ids whose commits are on disk. Call it outside a transaction.

        It waits for the disk, but for no transaction. It may omit ids that are being deleted.
        """

    def delete(self, claim_ids: Sequence[str]) -> None:
        """Deletes committed ids. It may leave some to the next sweep."""
        condition, parameters = _among(claim_ids)
        with self._connection.atomic_statement():
            self._run(f"DELETE FROM {self._name}{condition}", **parameters)

    def probe(
        self, claim_ids: Sequence[str], deadline: float = 0
    ) -> dict[TransactionState, list[str]]:
        """Finds out what became of the transactions of claims. Returns the ids by their state.

        Args:
            claim_ids: The claims.
            deadline: Until when to wait for open transactions, by `time.monotonic`. By default, it
                waits as briefly as it can. SQLite ignores it, and uses the connection's timeout.
        """
        found: dict[TransactionState, list[str]] = {state: [] for state in TransactionState}
        for claim_id in claim_ids:
            if self._should_stop_probing(found[TransactionState.OPEN]):
                # On SQLite and MySQL, each further probe could wait for a lock. Skipping it is
                # safe: a claim that counts as open only stays pending.
                state = TransactionState.OPEN
            else:
                state = self._probe(claim_id, deadline)
            found[state].append(claim_id)
        return found

    def begin_sweep(self) -> None:
        """Checks the database before a sweep. Raises `ConfigError` like `origin`."""
        with self._connection.atomic():
            self.origin()

    def require_transactions(self, table: str, schema: str | None) -> None:  # noqa: B027
        """Raises `ConfigError` if a rollback would not undo the writes to a table."""

    @abstractmethod
    def _describe(self) -> str:
        """Returns what `origin` hashes. It is not stored, because copies would have it too."""

    def _probe(self, claim_id: str, deadline: float) -> TransactionState:
        """Returns the state of a claim's transaction, by inserting its id and undoing the insert.

        If the insert fails, `_meaning` turns the error into the state: COMMITTED for a duplicate
        key, and OPEN for a lock timeout. It raises any other error again.
        """
        try:
            # Two `atomic` blocks are needed. If the driver is in autocommit, the framework's outer
            # transaction undoes nothing, and the id would stay in the table. The inner block is
            # always a savepoint, whose rollback does undo the insert.
            with self._connection.atomic(), self._connection.atomic():
                self._limit_waiting(deadline)
                self.insert(claim_id)
                found = self._state_without_id(claim_id)
                raise Undo
        except Undo:
            return found
        except Exception as error:  # noqa: BLE001  # those of any database driver
            return self._meaning(error)

    def _limit_waiting(self, deadline: float) -> None:  # noqa: B027
        """Limits how long statements wait for locks, until the savepoint is rolled back."""

    def _should_stop_probing(self, open_ids: Sequence[str]) -> bool:
        """Returns True if further probes are not worth their time after these open claims."""
        del open_ids
        return False

    def _state_without_id(self, claim_id: str) -> TransactionState:
        """Returns ROLLED_BACK or ELSEWHERE for a claim whose id a probe has found to be missing.

        A missing id proves a rollback only if the claim was made in this table, or in a database
        that this database has replaced, as a restored dump replaces its original. Other programs
        may use ids without a dot. Those have no origin, and count as made in this table.
        """
        origin, dot, rest = claim_id.partition(".")
        identity = rest.split(".")[0]
        has_no_origin = not dot
        if has_no_origin or self._is_own(origin) or identity in self.replaced:
            return TransactionState.ROLLED_BACK
        return TransactionState.ELSEWHERE

    def _is_own(self, origin: str) -> bool:
        return origin == self.origin()

    def _meaning(self, error: Exception) -> TransactionState:
        found = self._MEANINGS.get(code_of(error))
        if found is None:
            raise error
        return found

    def _select(self, among: Sequence[str] | None, lock: str = "") -> Sequence[str]:
        condition, parameters = _among(among)
        return self._run(f"SELECT id FROM {self._name}{condition} {lock}", **parameters)

    def _run(self, sql: str, **parameters: str) -> Sequence[str]:
        return self._connection.execute(sql, parameters)

    def _missing(self) -> ConfigError:
        return ConfigError(
            f"the schema {self._schema!r} has no table {TABLE}; create it there, or give the "
            f"schema that has it to {_SETTINGS}"
        )


class Undo(Exception):  # not an error
    """Rolls back the `atomic` block of a probe or a trial."""


class _PostgreSQL(ClaimsTable):
    _SCHEMA_DEFAULT = "public"
    _BEFORE_READING = "SET LOCAL row_security = off"
    _MEANINGS = {  # noqa: RUF012  # PostgreSQL's manual, appendix A
        "23505": TransactionState.COMMITTED,  # unique_violation
        "55P03": TransactionState.OPEN,  # lock_not_available
        "40P01": TransactionState.OPEN,  # deadlock_detected: that transaction waits for this one
    }

    def committed(self, among: Sequence[str] | None = None) -> Sequence[str]:
        """Returns the committed ids, all or those in `among`, once their commits are on disk.

        The query locks the ids in order to wait for the disk. PostgreSQL writes a row lock to its
        log, so the commit of this query waits until all earlier commits are on disk, too. The
        second column is there only for its side effect: it turns `synchronous_commit` on if it is
        off. KEY SHARE is the weakest lock, and SKIP LOCKED omits ids that are being deleted.
        """
        condition, parameters = _among(among)
        with self._connection.atomic_statement():
            return self._run(
                f"SELECT id, ({COMMIT_SYNCHRONOUSLY}) FROM {self._name}{condition} "
                "FOR KEY SHARE SKIP LOCKED",
                **parameters,
            )

    def begin_sweep(self) -> None:
        with self._connection.atomic():
            self._describe(is_sweep=True)

    def _describe(self, *, is_sweep: bool = False) -> str:
        """Returns "<server's id>/<database's oid>/<schema>", the text whose hash is the origin.

        A standby returns the same text as its primary, but a loaded dump returns a different text.
        As a side effect, this function sets `self._identity`.

        It raises `ConfigError` if the table of claims is missing, or may be the wrong table. Say
        that an application has its own table of claims on its search path, but has not configured
        that schema. It would use the table in `public`, which may belong to another application,
        and the two would delete each other's ids. So the search path may lead to a different table
        of claims only in two cases:

        - The application has configured a schema, and so has said which table it means.
        - The search path was set in the session. Sites with a schema for each tenant (customer) do
          that, and all their tenants share the table in `public`. This exception does not apply to
          a sweep (`is_sweep`), so that a misconfigured application is still noticed there.
        """
        # `may_differ` is an SQL condition: whether the search path may lead to a different table.
        if self._connection.schema:
            may_differ = "true"
        elif is_sweep:
            may_differ = "false"
        else:
            may_differ = "(SELECT source = 'session' FROM pg_settings WHERE name = 'search_path')"
        # There is no row if the table is missing, and an empty text if the path leads elsewhere.
        rows = self._run(
            f"SELECT CASE WHEN to_regclass('{TABLE}') <> to_regclass(:name) AND NOT {may_differ} "
            "THEN '' ELSE concat(system_identifier, '/', oid) END "
            "FROM pg_control_system(), pg_database "
            "WHERE datname = current_database() AND to_regclass(:name) IS NOT NULL",
            name=self._name,
        )
        if not rows:
            raise self._missing()
        if not (server_and_database := rows[0]):
            raise ConfigError(
                f"the search path leads to another table {TABLE} than that in 'public'; give "
                f"the schema of the right one to {_SETTINGS}"
            )
        self._identity = _hashed(server_and_database)
        return f"{server_and_database}/{self._schema}"

    def _probe(self, claim_id: str, deadline: float) -> TransactionState:
        with self._connection.atomic():
            if self.has(claim_id):  # a failed insert would be an error in the server's log
                return TransactionState.COMMITTED
        return super()._probe(claim_id, deadline)

    def _state_without_id(self, claim_id: str) -> TransactionState:
        """Returns the state of a claim whose id is missing. A claim made by triggers is OPEN.

        `namestore-cli protect` installs triggers that make claims under the same label. They keep
        their ids in a second table of claims in this database, and separate processes settle them.
        Such a claim has another origin, so it would count as ELSEWHERE, and the sweep would report
        a second database with this label. OPEN makes the sweep leave the claim alone.
        """
        found = super()._state_without_id(claim_id)
        if found is TransactionState.ELSEWHERE:
            # Compute the origin of the triggers' table. The text that is hashed is the same as for
            # this table, except for the schema at its end.
            origin_of_protect = _hashed(
                self._describe().removesuffix(self._schema) + PROTECT_SCHEMA
            )
            if claim_id.startswith(f"{origin_of_protect}."):
                return TransactionState.OPEN
        return found

    def _limit_waiting(self, deadline: float) -> None:
        wait_ms = max(1, round(1000 * (deadline - time.monotonic())))  # 0 would mean no limit
        self._run(f"SET LOCAL lock_timeout = {wait_ms}")


class _SQLite(ClaimsTable):
    """SQLite locks the whole database, so any writer makes all claims look open."""

    _SCHEMA_DEFAULT = "main"
    _MEANINGS = {  # noqa: RUF012  # by the name of the extended result code
        "SQLITE_CONSTRAINT_PRIMARYKEY": TransactionState.COMMITTED,
        "SQLITE_BUSY": TransactionState.OPEN,
        "SQLITE_BUSY_SNAPSHOT": TransactionState.OPEN,
    }

    def lock(self) -> None:
        """Takes the lock for writing, with a statement that deletes nothing."""
        self._run(f"DELETE FROM {self._name} WHERE 0")

    def committed(self, among: Sequence[str] | None = None) -> Sequence[str]:
        with self._connection.atomic():
            found, path = self._select(among), self._of_file("file")
        if found and path:
            _sync_sqlite(path)
        return found

    def _describe(self) -> str:
        """Returns the inode of the database file as the text whose hash is the origin.

        A copy of the file has a different inode. The path and the device are left out, because they
        differ between containers that share one volume. A database in memory gives "".

        As a side effect, this function sets `self._identity`. It raises `ConfigError` if SQLite is
        configured not to write commits to disk.
        """
        # `execute` returns only one column, so the identity and the path are joined with "/".
        with needing(self._state):
            found = self._of_file(f"coalesce(({self._stored_identity}), '') || '/' || file")
        self._identity, path = found.split("/", 1)
        if not path:
            return ""
        synchronous = int(self._run(f"PRAGMA {self.beside('synchronous')}")[0])
        if synchronous == 0:  # OFF
            _refuse_lost_commits("use PRAGMA synchronous = NORMAL or FULL")
        return str(Path(path).stat().st_ino)

    def _of_file(self, expression: str) -> str:
        """Evaluates an expression with `file`, the path. It is empty for a database in memory."""
        sql = f"SELECT {expression} FROM pragma_database_list WHERE name = :schema"
        for found in self._run(sql, schema=self._schema):
            return found
        raise self._missing()

    def _should_stop_probing(self, open_ids: Sequence[str]) -> bool:
        """While one writer has the lock, each further probe would only wait for it again."""
        return bool(open_ids)


def _sync_sqlite(path: str) -> None:
    """Waits until all commits so far in the SQLite database at `path` are on disk.

    A commit ends with an entry in the file `-wal`, or by emptying or removing the file `-journal`.
    SQLite does not always wait for the disk at that step, so this function syncs both files and
    their directory.

    The database file is left out. SQLite syncs that file itself, and opening and closing it here
    would drop the locks that SQLite holds on it in this process.
    """
    files = {f"{path}-wal": os.O_RDWR, f"{path}-journal": os.O_RDWR}
    if os.name == "posix":  # Windows cannot open a directory
        files[str(Path(path).parent)] = os.O_RDONLY
    for file, mode in files.items():
        with suppress(FileNotFoundError):
            descriptor = os.open(file, mode)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)


# -- MySQL and MariaDB ----------------------------------------------------------------------------

# Settings under which claims are not safe, and why.
_UNSAFE = {
    ("innodb_rollback_on_timeout", "ON"): "a timeout would remove the id of an open transaction",
    ("wsrep_on", "ON"): "a node of Galera does not see the open transactions of the others",
    ("group_replication_single_primary_mode", "OFF"): (
        "a primary does not see the open transactions of the others"
    ),
    ("read_only", "ON"): "a replica does not see the open transactions of its primary",
    ("innodb_read_only", "ON"): "a replica does not see the open transactions of its primary",
}
# Whether a commit waits for the disk. Only MariaDB has the value 3. After a crash, a server rolls
# back the transactions that its binary log lacks.
_IS_DURABLE = "@@innodb_flush_log_at_trx_commit IN (1, 3) AND (@@log_bin = 0 OR @@sync_binlog = 1)"
# Under these settings, reading a missing key does not lock the gap around it.
_NO_GAP_LOCKS = (("transaction_isolation", "READ-COMMITTED"), ("tx_isolation", "READ-COMMITTED"))
# Begins the ids that are no claims, but notes: primary.<origin>.<seconds since 1970>.
_NOTE = "primary."
_POLL_SECONDS = 0.02

# The databases whose settings this process has checked. That takes longer than a whole claim, so
# only probes and sweeps repeat it.
_checked: set[str] = set()


class _MySQL(ClaimsTable):
    """MySQL needs its own probes, and its own way to survive a failover.

    InnoDB keeps locks until the transaction ends, also those of an undone savepoint. A statement
    that finds no row can lock the *gap* between the neighbouring keys, which blocks other sign-ups.
    So probes do not queue for a lock, which could leave one on a gap. They poll. Queries lock,
    because only then do they ignore the isolation level.

    A replica has another origin than its primary, but after a failover it must decide the primary's
    claims. Each sweep therefore writes a *note* with its origin into the table. Replication copies
    the note, and a promoted replica accepts the origins that it finds there.
    """

    _QUOTE = "`"
    _KEEP_EXISTING = "ON DUPLICATE KEY UPDATE id = id"
    _BEFORE_READING = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"
    _MEANINGS = {  # noqa: RUF012
        "1062": TransactionState.COMMITTED,  # ER_DUP_ENTRY
        "1205": TransactionState.OPEN,  # ER_LOCK_WAIT_TIMEOUT
        "3572": TransactionState.OPEN,  # ER_LOCK_NOWAIT
    }
    _SERVER_ID = "@@server_uuid"
    _SHARED = "FOR SHARE"

    def committed(self, among: Sequence[str] | None = None) -> Sequence[str]:
        """Each commit is on disk, because `_describe` refuses other settings."""
        with self._connection.atomic_statement():
            found = self._select(among, f"{self._SHARED} SKIP LOCKED")
        return [each for each in found if not each.startswith(_NOTE)]

    def delete(self, claim_ids: Sequence[str]) -> None:
        # A transaction that has probed an id keeps it locked. With several ids, a DELETE might scan
        # the table, and wait for all open claims.
        with self._connection.atomic():
            for claim_id in self._select(claim_ids, "FOR UPDATE SKIP LOCKED"):
                self.delete_one(claim_id)

    def begin_sweep(self) -> None:
        """Checks the server's settings, and writes a new *note* into the table of claims.

        A note is a row with the id `primary.<origin>.<time>`. Replication copies it to the
        replicas. After a failover, the note tells the new primary that it may settle claims with
        the old primary's origin. The time tells a replicated note from a note that came with a
        dump, which is older than the table it was loaded into. This origin's older notes are
        deleted.
        """
        with self._connection.atomic():
            self._check_settings()
            prefix = f"{_NOTE}{self.origin()}."
            (now,) = self._run("SELECT UNIX_TIMESTAMP()")
            note = f"{prefix}{now}"
            older = [each for each in self._notes() if each.startswith(prefix) and each < note]
        # Insert before deleting, so that a failover in between still finds a note.
        # IGNORE is for another sweep in the same second, which writes the same note.
        with self._connection.atomic():
            self._run(f"INSERT IGNORE INTO {self._name} (id) VALUES (:id)", id=note)
        if older:
            self.delete(older)

    def require_transactions(self, table: str, schema: str | None) -> None:
        sql = (
            "SELECT engine FROM information_schema.tables "
            f"WHERE table_schema = {':schema' if schema else 'DATABASE()'} AND table_name = :name"
        )
        for engine in self._run(sql, name=table, **({"schema": schema} if schema else {})):
            _require_innodb(table, engine)

    def has_new_identity(self) -> bool:
        if self._identity:
            return False
        # Only a query that locks sees a row that is newer than the transaction's snapshot.
        self._identity = "".join(self._run(f"{self._stored_identity} {self._SHARED}"))
        return bool(self._identity)

    def _check_settings(self) -> bool:
        """Raises `ConfigError` if a setting of the server makes claims unsafe.

        Otherwise it returns whether a locking query for a missing key also locks the gap between
        the neighbouring keys. It assumes so at every isolation level but READ COMMITTED.
        """
        pairs = ", ".join(f"('{name}', '{value}')" for name, value in (*_UNSAFE, *_NO_GAP_LOCKS))
        # One query asks for the unsafe settings and for READ COMMITTED. It returns the names of the
        # settings that have the listed value.
        matching = self._run(f"SHOW VARIABLES WHERE (Variable_name, Value) IN ({pairs})")
        for (name, value), reason in _UNSAFE.items():
            if name in matching:
                raise ConfigError(
                    f"claims are not safe with {name} = {value}, because {reason}; use a single "
                    "primary without this setting"
                )
        # No unsafe setting has matched, so any match is the isolation level.
        is_read_committed = bool(matching)
        return not is_read_committed

    @cached_property
    def _locks_gaps(self) -> bool:
        return self._check_settings()

    def _describe(self) -> str:
        """Returns "<table's creation time>/<server's id>/<schema>", whose hash is the origin.

        Every claim runs this query, so to save round trips it reads three more values: the
        identity, whether commits wait for the disk, and the table's storage engine. This function
        sets `self._identity`, and raises `ConfigError` if the table is missing or claims are not
        safe.
        """
        # `execute` returns only one column, so the values are joined with "/". Without HEX, the
        # collation of the identity could conflict with those of the other values.
        sql = (
            f"SELECT CONCAT_WS('/', HEX(COALESCE(({self._stored_identity}), '')), {_IS_DURABLE}, "
            f"engine, FLOOR(UNIX_TIMESTAMP(create_time)), {self._SERVER_ID}) "
            "FROM information_schema.tables WHERE table_schema = :schema AND table_name = :name"
        )
        with needing(self._state):
            rows = self._run(sql, schema=self._schema, name=TABLE)
        if not rows:
            raise self._missing()
        hex_identity, is_durable, engine, description = f"{rows[0]}/{self._schema}".split("/", 3)
        # Do not overwrite an identity that is already known. If this transaction began before the
        # identity was stored, the query has returned an empty one.
        self._identity = self._identity or bytes.fromhex(hex_identity).decode()
        if is_durable != "1":
            _refuse_lost_commits(
                "set innodb_flush_log_at_trx_commit = 1 and, with a binary log, sync_binlog = 1"
            )
        _require_innodb(TABLE, engine)
        # Checking the other settings is slow, so a process does it here only once per database.
        if description not in _checked:
            self._check_settings()
            _checked.add(description)
        return description

    def _is_own(self, origin: str) -> bool:
        """Returns True if `origin` is that of this table, or of the primary that it replicated.

        After a failover, a replica must settle the claims of the old primary, which has another
        origin. Each sweep on the primary has written a *note*, a row with the id
        `primary.<origin>.<time>`, and replication has copied it here. A loaded dump has such notes
        too, but they are older than the table into which they were loaded. So only a note that is
        newer than this table counts.
        """
        if super()._is_own(origin):
            return True
        table_created_s = int(self._describe().partition("/")[0])  # the description begins with it
        for note in self._notes():
            _, noted_origin, noted_s = note.split(".")
            if noted_origin == origin and int(noted_s) > table_created_s:
                return True
        return False

    def _notes(self) -> Sequence[str]:
        # At SERIALIZABLE, a query without a lock would wait.
        sql = f"SELECT id FROM {self._name} WHERE id LIKE :notes {self._SHARED} SKIP LOCKED"
        return self._run(sql, notes=f"{_NOTE}%")

    def _probe(self, claim_id: str, deadline: float) -> TransactionState:
        """Returns the state of a claim's transaction, polling until `deadline` while it is OPEN.

        It polls because waiting for a lock could leave a lock on the *gap* between two ids, which
        would block other sign-ups from inserting their ids there.
        """
        # Inside the caller's transaction, no savepoint is needed. MySQL undoes only the failed
        # statement, except after a deadlock, when it undoes the whole transaction in any case.
        is_in_transaction = self._connection.in_transaction
        with nullcontext() if is_in_transaction else self._connection.atomic():
            # Probing with a query is faster than with an insert. But at most isolation levels, a
            # query for a missing id locks the gap, until the caller's transaction ends.
            must_insert = self._locks_gaps and is_in_transaction
            attempt = self._probe_by_insert if must_insert else self._probe_by_query
            while True:
                try:
                    return attempt(claim_id)
                except Exception as error:  # noqa: BLE001  # those of any database driver
                    state = self._meaning(error)
                if state is not TransactionState.OPEN or time.monotonic() >= deadline:
                    return state
                # The server sleeps, because `time.sleep` would stop an event loop.
                self._run(f"DO SLEEP({_POLL_SECONDS})")

    def _probe_by_query(self, claim_id: str) -> TransactionState:
        if self._select([claim_id], f"{self._SHARED} NOWAIT"):
            return TransactionState.COMMITTED
        return self._state_without_id(claim_id)

    def _probe_by_insert(self, claim_id: str) -> TransactionState:
        """Probes by inserting the id and deleting it again. Unlike a query, that locks no gap.

        It returns only if the insert succeeds. For a claim that has committed or is open, it raises
        the driver's error for a duplicate key or a lock timeout, which `_probe` turns into a state.
        """
        # The insert should not wait for an open transaction. MariaDB accepts the timeout 0, but
        # MySQL raises it to its minimum of one second. The setting would outlast the transaction,
        # so the usual value is restored afterwards.
        (usual_timeout,) = self._run("SELECT @@innodb_lock_wait_timeout")
        self._run("SET innodb_lock_wait_timeout = 0")
        try:
            self.insert(claim_id)
        finally:
            self._run(f"SET innodb_lock_wait_timeout = {usual_timeout}")
        self.delete_one(claim_id)  # undoing the insert with a savepoint would lock the gap
        return self._state_without_id(claim_id)

    def _should_stop_probing(self, open_ids: Sequence[str]) -> bool:
        """Each further open claim would cost `_probe_by_insert` another second."""
        return bool(open_ids) and self._locks_gaps and self._connection.in_transaction


class _MariaDB(_MySQL):
    _SERVER_ID = "@@server_id, @@hostname, @@port"
    _SHARED = "LOCK IN SHARE MODE"


def _require_innodb(table: str, engine: str | None) -> None:
    if engine != "InnoDB":
        raise ConfigError(
            f"the table {table} does not use InnoDB, so a rollback may not undo its changes; run: "
            f"ALTER TABLE {table} ENGINE=InnoDB"
        )


# -- all kinds ------------------------------------------------------------------------------------

_TABLES: Mapping[str, type[ClaimsTable]] = {
    "postgresql": _PostgreSQL,
    "mysql": _MySQL,
    "mariadb": _MariaDB,
    "sqlite": _SQLite,
}
# The databases on which all results of a probe are tested.
VENDORS = tuple(_TABLES)


def table_of(connection: Connection) -> ClaimsTable:
    """Returns the table of claims. Raises `ConfigError` for an unknown vendor or a bad schema."""
    check_vendor(connection.vendor)
    return _TABLES[connection.vendor](connection)


def check_vendor(vendor: str) -> None:
    """Raises `ConfigError` unless the kind of a database is one of `VENDORS`."""
    if vendor not in VENDORS:
        raise ConfigError(
            f"claims are not tested on {vendor}; use PostgreSQL, MySQL, MariaDB or SQLite"
        )


def check_schema(schema: object) -> None:
    """Raises `ConfigError` unless the name of a schema can be used for the table of claims."""
    if schema == "":  # as on MySQL, if the settings of the connection name no database
        raise ConfigError(
            f"the schema or database that has the table {TABLE} is unknown; give it to {_SETTINGS}"
        )
    if not isinstance(schema, str) or not _SCHEMA.fullmatch(schema):
        raise ConfigError(
            f"the schema for the table of claims is called {schema!r}; use 1 to 64 characters "
            "without quotes, ':', '%' and '\\'"
        )


def lock_sqlite(connection: Connection) -> None:
    """Locks an SQLite database until the transaction ends. Does nothing on the others.

    Call it before reading: SQLite has no row locks, and does not wait for its lock after a read.
    """
    if connection.vendor == "sqlite":
        _SQLite(connection).lock()


@contextmanager
def needing(table: str) -> Iterator[None]:
    """Raises `ConfigError` if the block fails because one of namestore's tables is missing."""
    try:
        yield
    except Exception as error:  # those of any database driver
        if code_of(error) not in MISSING:
            raise
        raise ConfigError(
            f"the table {table} is missing; create it beside {TABLE}, or run your migrations"
        ) from error


def _refuse_lost_commits(remedy: str) -> None:
    if not _test_registries.OPEN:  # a registry for tests does not survive a crash either
        raise ConfigError(
            "this database does not write each commit to disk, so a crash could bring back a row "
            f"whose name is free; {remedy}"
        )


def _hashed(description: str) -> str:
    return hashlib.sha256(description.encode()).hexdigest()[:12]


def _among(claim_ids: Sequence[str] | None) -> tuple[str, dict[str, str]]:
    if claim_ids is None:
        return "", {}
    parameters = {f"id{place}": claim_id for place, claim_id in enumerate(claim_ids)}
    return f" WHERE id IN ({', '.join(f':{name}' for name in parameters)})", parameters


def code_of(error: BaseException | None) -> str:
    """Returns the database's code for an error, such as "23505"; may be empty.

    Frameworks wrap the error of the driver, so it follows the chain of causes.
    """
    while error is not None:
        if error.args and isinstance(error.args[0], int):  # the drivers of MySQL
            return str(error.args[0])
        # Those of psycopg 3 and asyncpg, of psycopg2, and of sqlite3.
        for attribute in ("sqlstate", "pgcode", "sqlite_errorname"):
            if code := getattr(error, attribute, None):
                return str(code)
        error = error.__cause__
    return ""
