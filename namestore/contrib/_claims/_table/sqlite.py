"""The table of claims in SQLite."""

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from namestore.contrib._claims._table.base import (
    ClaimsTable,
    TransactionState,
    needing,
    refuse_lost_commits,
)


class SQLiteTable(ClaimsTable):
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
            refuse_lost_commits("use PRAGMA synchronous = NORMAL or FULL")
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
