"""Keeps the names in an application's rows equal to the registry, wherever a process dies.

This module implements the protocol in docs/claims.md for any framework. `namestore.contrib` has
the layers for Django and SQLAlchemy. A layer provides a `Connection`, and follows four rules:

1. `Claims.change` and the write of the row share a transaction and a savepoint.
2. It reads the old name from the row, under the row's lock.
3. It calls `change` for every change of the column.
4. It calls `finish` and `sweep` only outside transactions that have claims.

Invariants: an id leaves the table only after the registry has settled its claim as committed. Only
the database that made a claim rolls it back, even if another one has the same name.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from enum import Enum, auto
from pathlib import Path
from typing import Any, NamedTuple, Protocol, overload
from uuid import uuid4

from namestore.client import async_client, sync_client
from namestore.client.values import NotGranted, OpenClaim
from namestore.core.limits import BATCH_REQUESTS_MAX, CLAIM_LABEL
from namestore.errors import ConfigError, InvalidName, NameTaken
from namestore.rpc.refusals import Refusal

__all__ = [
    "TABLE",
    "VENDORS",
    "Change",
    "Claims",
    "Connection",
    "Swept",
    "check_database",
    "check_vendor",
    "lock_sqlite",
]

# Its only column is `id varchar(64) PRIMARY KEY`.
TABLE = "namestore_claims"
# The databases on which the three results of `_probe` are tested.
VENDORS = ("postgresql", "sqlite")

# How long PostgreSQL waits for another transaction before its claim counts as open.
_LOCK_TIMEOUT_MS = 50
# Ids in one statement; below the 999 parameters that every SQLite allows.
_IDS_MAX = 500

_log = logging.getLogger("namestore.claims")


class Connection(Protocol):
    """The connection to the database that has the rows. Never a read replica."""

    @property
    def vendor(self) -> str:
        """One of `VENDORS`."""
        ...

    def execute(self, sql: str, parameters: Mapping[str, str]) -> Sequence[str]:
        """Runs a statement with placeholders like `:id`. Returns the first column of its rows.

        It raises the driver's error, or an error whose `__cause__` leads to it.
        """
        ...

    def atomic(self) -> AbstractContextManager[object]:
        """Begins a transaction, or a savepoint inside one. An exception rolls it back."""
        ...


class Change(NamedTuple):
    """A change that the registry has granted.

    Attributes:
        claim_id: Pass it to `Claims.finish`.
        name: The candidate to write to the row. None: the row gives up its name.
    """

    claim_id: str
    name: str | None


class Swept(NamedTuple):
    """The numbers of claims that a sweep settled, and of those whose transactions are open."""

    committed: int
    rolled_back: int
    open: int


class _Transaction(Enum):
    OPEN = auto()
    COMMITTED = auto()  # or it is the transaction that asks
    ROLLED_BACK = auto()
    ELSEWHERE = auto()  # in another database with the same name


def check_database(name: object) -> None:
    """Raises `ConfigError` unless the name of a database is valid."""
    if not isinstance(name, str) or not CLAIM_LABEL.fullmatch(name):
        raise ConfigError(
            f"the database is called {name!r}; use 1 to 64 of A-Z, a-z, 0-9, '.', '_' and '-'"
        )


def check_vendor(vendor: str) -> None:
    """Raises `ConfigError` unless the kind of a database is one of `VENDORS`."""
    if vendor not in VENDORS:
        raise ConfigError(f"claims are not tested on {vendor}; use PostgreSQL or SQLite")


class Claims:
    """The claims of one database. It has no state, so threads and tasks can share it.

    Args:
        names: The client.
        database: A name for the database, such as "eu". No other database of the registry may use
            it, not even a copy for tests.
        wait: For an asyncio client: returns the result of a coroutine, as
            `sqlalchemy.util.await_only` does.

    Raises:
        ConfigError: `database` is invalid.
    """

    @overload
    def __init__(self, names: sync_client.NameStore, database: str) -> None: ...

    @overload
    def __init__(
        self,
        names: async_client.NameStore,
        database: str,
        *,
        wait: Callable[[Awaitable[Any]], Any],
    ) -> None: ...

    def __init__(
        self,
        names: sync_client.NameStore | async_client.NameStore,
        database: str,
        *,
        wait: Callable[[Any], Any] = lambda result: result,
    ) -> None:
        check_database(database)
        self._names = names
        self.database = database
        self._wait = wait

    def change(
        self, connection: Connection, owner: str, *, old: str | None = None, new: Sequence[str] = ()
    ) -> Change:
        """Claims the names for a sign-up, a rename or a deletion. Call it inside the transaction.

        It takes one round trip, unless an earlier claim of this database is in the way.

        Args:
            connection: The connection whose transaction writes the row.
            owner: The owner of the row.
            old: The name that the row has now, with its namespace. It is ignored if the registry
                does not have it for this owner, as before the first import.
            new: Up to 100 candidates, best first. Empty: the row gives up its name.

        Raises:
            NameTaken: No candidate can be granted; `result.message` says why.
            InvalidName: A candidate is malformed, or the policy finds all of them invalid.
            ConfigError: The database is not one of `VENDORS`.
            NamestoreError: The registry did not answer. Roll back; trying again is safe.
        """
        check_vendor(connection.vendor)
        try:
            return self._claim(connection, owner, old, new, ())
        except InvalidName as error:
            if error.metadata.get("field") != "old_name":
                raise
            return self.change(connection, owner, new=new) if new else Change(uuid4().hex, None)
        except NameTaken as error:
            claims = self._claims_behind(error.result, owner)
            if claims is None:
                raise
        visible = self._clear(connection, claims)[_Transaction.COMMITTED]
        return self._claim(connection, owner, old, new, visible[-BATCH_REQUESTS_MAX:])

    def unblock(self, connection: Connection, name: str) -> bool:
        """Releases a name if it is pending for a transaction of this database that rolled back.

        Use it for forms, inside or outside a transaction, with the `in_way` of `NameStore.check`.

        Returns:
            True if a claim was settled, so that checking again may give another answer.

        Raises:
            NamestoreError: The registry did not answer. Trying again is safe.
        """
        check_vendor(connection.vendor)
        claims = [each for each in self._list() if name in (each.name, each.old_name)]
        return bool(self._clear(connection, claims)[_Transaction.ROLLED_BACK])

    def finish(self, connection: Connection, claim_ids: Iterable[str]) -> None:
        """Settles the claims of a transaction after its commit or rollback.

        It logs errors instead of raising them, because the transaction's result stands and the next
        sweep settles the claims.
        """
        try:
            for part in _parts(list(claim_ids)):
                marks, parameters = _placeholders(part)
                with connection.atomic():
                    sql = f"SELECT id FROM {TABLE} WHERE id IN ({marks})"
                    committed = connection.execute(sql, parameters)
                self._resolve(connection, part, committed)
        except Exception as error:  # noqa: BLE001  # also those of any database driver
            _log.warning("names stay pending until the next sweep: %s", error)

    def sweep(self, connection: Connection) -> Swept:
        """Settles all claims of this database whose transactions have ended.

        Any number of sweeps can run at any time, beside the application.

        Raises:
            ConfigError: The database is not one of `VENDORS`. Or another database has claims under
                the same name; all of this one's were swept.
            NamestoreError: The registry did not answer. Trying again is safe.
        """
        check_vendor(connection.vendor)
        listed = [claim.claim_id for claim in self._list()]
        with connection.atomic():
            committed = dict.fromkeys(connection.execute(f"SELECT id FROM {TABLE}", {}))
            identity = _identity(connection)
        found = [Swept(0, 0, 0)]
        for part in _parts(list(committed | dict.fromkeys(listed))):
            known = [claim_id for claim_id in part if claim_id in committed]
            found.append(self._resolve(connection, part, known))
        if others := [each for each in listed if not (each in committed or _is_of(identity, each))]:
            raise ConfigError(
                f"another database has claims under the name {self.database!r}, such as "
                f"{others[0]}; give each database its own name. If this database has replaced that "
                f"one, run: namestore-cli claims settle {self.database} {others[0]} --rolled-back"
            )
        return Swept(*map(sum, zip(*found, strict=True)))

    def _claim(
        self,
        connection: Connection,
        owner: str,
        old: str | None,
        new: Sequence[str],
        follows: Sequence[str],
    ) -> Change:
        lock_sqlite(connection)
        claim_id = f"{_identity(connection)}.{uuid4().hex}"
        _insert(connection, claim_id)  # first, so that a sweeper finds the transaction open
        try:
            record = self._wait(
                self._names.claim(
                    claim_id, self.database, owner, names=new, old_name=old, follows=follows
                )
            )
        except Exception:
            # The claim may still arrive. Without its id, it rolls back even if the caller commits.
            _delete(connection, [claim_id])
            raise
        return Change(claim_id, None if record is None else record.display_name)

    def _claims_behind(self, refused: NotGranted, owner: str) -> list[OpenClaim] | None:
        """Returns this database's claims that may cause a refusal; None if no claim can."""
        if (record := refused.record) and record.pending:
            return [each for each in self._list() if record.name in (each.name, each.old_name)]
        if refused.refusal is Refusal.OWNER_LIMIT:
            return [each for each in self._list() if each.owner == owner]
        return None

    def _clear(
        self, connection: Connection, claims: Sequence[OpenClaim]
    ) -> dict[_Transaction, list[str]]:
        """Settles only the claims that rolled back: the others may be the caller's own."""
        ids = _probe_all(connection, [claim.claim_id for claim in claims])
        for part in _parts(ids[_Transaction.ROLLED_BACK]):
            self._wait(self._names.settle(self.database, rolled_back=part))
        return ids

    def _resolve(
        self, connection: Connection, claim_ids: Sequence[str], committed: Sequence[str]
    ) -> Swept:
        """Settles the claims whose transactions have ended. Some are known to have committed."""
        ids = _probe_all(connection, sorted(set(claim_ids) - set(committed)))
        committed = [*committed, *ids[_Transaction.COMMITTED]]
        rolled_back = ids[_Transaction.ROLLED_BACK]
        settled: set[str] = set()
        if committed or rolled_back:
            call = self._names.settle(self.database, committed=committed, rolled_back=rolled_back)
            settled.update(self._wait(call))
        if committed:
            with connection.atomic():
                _delete(connection, committed)
        return Swept(
            len(settled.intersection(committed)),
            len(settled.intersection(rolled_back)),
            len(ids[_Transaction.OPEN]),
        )

    def _list(self) -> list[OpenClaim]:
        claims: list[OpenClaim] = self._wait(self._names.list_claims(self.database))
        return claims


# -- the table ----------------------------------------------------------------------------------


def lock_sqlite(connection: Connection) -> None:
    """Locks an SQLite database until the transaction ends. Does nothing on PostgreSQL.

    Call it before reading: SQLite has no row locks, and does not wait for its lock after a read.
    """
    if connection.vendor == "sqlite":
        connection.execute(f"DELETE FROM {TABLE} WHERE 0", {})


def _identity(connection: Connection) -> str:
    """Returns a text that differs between databases, also between a dump's original and its copy.

    It is not stored, because copies would have it too. A physical standby shares it.
    """
    if connection.vendor == "postgresql":
        (found,) = connection.execute(
            "SELECT concat(system_identifier, '/', oid) FROM pg_control_system(), pg_database "
            "WHERE datname = current_database()",
            {},
        )
    else:  # not the path or the device, which differ between containers with one volume
        (path,) = connection.execute("SELECT file FROM pragma_database_list WHERE seq = 0", {})
        found = path and str(Path(path).stat().st_ino)
    return hashlib.sha256(found.encode()).hexdigest()[:12]


def _is_of(identity: str, claim_id: str) -> bool:
    """Returns False if an id begins with another identity. Other programs may use none."""
    prefix, has_prefix, _ = claim_id.partition(".")
    return not has_prefix or prefix == identity


class _Undo(Exception):  # not an error
    """Rolls a probe back."""


def _probe(connection: Connection, claim_id: str) -> _Transaction:
    """Finds out what became of the transaction of a claim, by trying to insert its id.

    A query cannot do that: it finds no id both in an open transaction and after a rollback.
    """
    try:
        # The inner savepoint also protects a connection in autocommit, which would keep the id.
        with connection.atomic(), connection.atomic():
            if connection.vendor == "postgresql":
                connection.execute(f"SET LOCAL lock_timeout = {_LOCK_TIMEOUT_MS}", {})
            _insert(connection, claim_id)
            is_own = _is_of(_identity(connection), claim_id)
            raise _Undo
    except _Undo:
        return _Transaction.ROLLED_BACK if is_own else _Transaction.ELSEWHERE
    except Exception as error:
        found = _MEANINGS.get(_code_of(error))
        if found is None:
            raise
        return found


# By SQLSTATE (PostgreSQL, appendix A), or by the name of SQLite's extended result code. SQLite
# locks the whole database, so any writer makes a claim look open once the busy timeout has passed.
_MEANINGS = {
    "23505": _Transaction.COMMITTED,  # unique_violation
    "55P03": _Transaction.OPEN,  # lock_not_available
    "SQLITE_CONSTRAINT_PRIMARYKEY": _Transaction.COMMITTED,
    "SQLITE_BUSY": _Transaction.OPEN,
    "SQLITE_BUSY_SNAPSHOT": _Transaction.OPEN,
}


def _code_of(error: BaseException | None) -> str:
    """Returns the code of an error from psycopg, asyncpg, psycopg2 or sqlite3; may be empty."""
    while error is not None:
        for attribute in ("sqlstate", "pgcode", "sqlite_errorname"):
            if code := getattr(error, attribute, None):
                return str(code)
        error = error.__cause__
    return ""


def _probe_all(connection: Connection, claim_ids: Sequence[str]) -> dict[_Transaction, list[str]]:
    found: dict[_Transaction, list[str]] = {state: [] for state in _Transaction}
    for claim_id in claim_ids:
        # On SQLite, every further probe would wait for the same writer.
        is_busy = connection.vendor == "sqlite" and found[_Transaction.OPEN]
        found[_Transaction.OPEN if is_busy else _probe(connection, claim_id)].append(claim_id)
    return found


def _insert(connection: Connection, claim_id: str) -> None:
    connection.execute(f"INSERT INTO {TABLE} (id) VALUES (:id)", {"id": claim_id})


def _delete(connection: Connection, claim_ids: Sequence[str]) -> None:
    marks, parameters = _placeholders(claim_ids)
    connection.execute(f"DELETE FROM {TABLE} WHERE id IN ({marks})", parameters)


def _placeholders(claim_ids: Sequence[str]) -> tuple[str, dict[str, str]]:
    parameters = {f"id{place}": claim_id for place, claim_id in enumerate(claim_ids)}
    return ", ".join(f":{name}" for name in parameters), parameters


def _parts(claim_ids: Sequence[str]) -> Iterator[Sequence[str]]:
    return (claim_ids[start : start + _IDS_MAX] for start in range(0, len(claim_ids), _IDS_MAX))
