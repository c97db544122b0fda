"""Empty databases of each kind that claims support."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest
import sqlalchemy as sa

from tests.support.mysql import MySQL
from tests.support.postgres import Postgres

_MARKS = (pytest.mark.slow, pytest.mark.full)
MYSQLS = tuple(pytest.param(vendor, marks=_MARKS) for vendor in ("mariadb", "mysql"))
SERVERS = (pytest.param("postgresql", marks=_MARKS), *MYSQLS)
VENDORS = ("sqlite", *SERVERS)

# Values of a scope, and how every framework spells them in a name.
SCOPES = {"münchen": "münchen", "a b": "a b", "a/b": "a%2Fb", "a%2Fb": "a%252Fb", None: "%"}

# Files whose names begin so mostly test Python code that is the same for MySQL and MariaDB.
_SAME_ON_MYSQL = ("test_django", "test_sqlalchemy")


def is_left_to_mariadb(item: Any) -> bool:
    """MySQL repeats only the tests with the mark `mysql_too` of the frameworks' files.

    It differs from MariaDB in its locks, its server's id, its UUIDs, and its lack of RETURNING.
    """
    given = item.callspec.params if hasattr(item, "callspec") else {}
    is_repeated = item.path.name.startswith(_SAME_ON_MYSQL) and given.get("database_url") == "mysql"
    return is_repeated and not item.get_closest_marker("mysql_too")


def keep_deleted_rows(url: str, table: str) -> None:
    """Adds a trigger that skips each DELETE, as for a soft deletion."""
    trigger = f"CREATE TRIGGER keep BEFORE DELETE ON {table} FOR EACH ROW"
    statements = {
        "sqlite": [f"{trigger} BEGIN SELECT RAISE(IGNORE); END"],
        "postgresql": [
            "CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'",
            f"{trigger} EXECUTE FUNCTION keep()",
        ],
    }
    with sa.create_engine(url, poolclass=sa.NullPool).begin() as connection:
        for sql in statements.get(connection.dialect.name, [f"{trigger} SIGNAL SQLSTATE '45000'"]):
            connection.exec_driver_sql(sql)


def _empty(url: str) -> None:
    """Deletes all rows, and lets serial ids begin with 1 again."""
    with sa.create_engine(url, poolclass=sa.NullPool).begin() as connection:
        quote = connection.dialect.identifier_preparer.quote
        tables = sa.inspect(connection).get_table_names(sqlite_include_internal=True)
        deletions = [f"DELETE FROM {quote(each)}" for each in tables]  # noqa: S608
        statements = {
            "sqlite": ["PRAGMA synchronous = OFF", *deletions],
            "postgresql": [
                "SET session_replication_role = replica",  # checks no foreign keys
                "SELECT setval(seqrelid, 1, false) FROM pg_sequence",
                *deletions,
            ],
            "mysql": [
                "SET foreign_key_checks = 0",
                *(f"TRUNCATE {quote(each)}" for each in tables),
            ],
        }
        for sql in statements[connection.dialect.name]:
            connection.exec_driver_sql(sql)


class Databases:
    """Starts each server when a test first needs it."""

    def __init__(self, folders: pytest.TempPathFactory, stack: ExitStack) -> None:
        self._folders, self._stack = folders, stack
        self._servers: dict[str, Any] = {}
        self._on_servers: list[tuple[str, str]] = []
        self._shared: dict[tuple[str, str], str] = {}

    def server(self, vendor: str) -> Any:
        """Returns the `Postgres` or `MySQL` that all tests share."""
        if vendor not in self._servers:
            server = Postgres() if vendor == "postgresql" else MySQL(vendor)
            self._servers[vendor] = self._stack.enter_context(server)
        return self._servers[vendor]

    def new(self, vendor: str) -> str:
        """Creates an empty database. Returns its URL for SQLAlchemy, with the usual driver."""
        url = self._create(vendor)
        if vendor != "sqlite":
            self._on_servers.append((vendor, url.rpartition("/")[2]))
        return url

    def shared(self, vendor: str, key: str) -> str:
        """Like `new`, but returns the same database for a key, with its tables and without rows."""
        if url := self._shared.get((vendor, key)):
            _empty(url)
        else:
            url = self._shared[vendor, key] = self._create(vendor)
        return url

    @contextmanager
    def dropping(self) -> Iterator[None]:
        """Drops the databases that the block creates on servers with `new`.

        On PostgreSQL, each has 300 files. Once they are on a disk, deleting those of all tests can
        take minutes. On MySQL, reconciling reads the other databases of the server, so one that a
        test has left with half of its tables would fail later tests.
        """
        kept = len(self._on_servers)
        yield
        while len(self._on_servers) > kept:
            vendor, name = self._on_servers.pop()
            if vendor == "postgresql":
                self.server(vendor).execute(f"DROP DATABASE {name} (FORCE)")
            else:
                self.server(vendor).drop_database(name)

    def has_writers(self) -> bool:
        """Returns True while a transaction that has written is open on any of the servers."""
        return any(server.has_writers() for server in self._servers.values())

    def _create(self, vendor: str) -> str:
        if vendor == "sqlite":
            return f"sqlite:///{self._folders.mktemp('sqlite')}/application.db"
        url: str = self.server(vendor).new_database()
        return url.replace("postgresql:", "postgresql+psycopg:")
