"""One replica of the site's data: a pycrdt document that is saved in a file."""

import sqlite3
from pathlib import Path

from pycrdt import Doc, Map


class Replica:
    """Accepts every write, and merges those of other replicas. One process opens it at a time.

    Attributes:
        profiles: The biography of each account.
        deleted: The deleted accounts. Keys are never removed, so no merge brings an account back.
    """

    def __init__(self, path: Path) -> None:
        self._file = sqlite3.connect(path, isolation_level=None)
        self._file.execute("CREATE TABLE IF NOT EXISTS saved (id INTEGER PRIMARY KEY, data)")
        self._doc = Doc()
        for (data,) in self._file.execute("SELECT data FROM saved"):
            self._doc.apply_update(data)
        self.profiles = self._doc.get("profiles", type=Map)
        self.deleted = self._doc.get("deleted", type=Map)

    def close(self) -> None:
        self._file.close()

    def create(self, account: str, bio: str) -> None:
        self.profiles[account] = bio
        self._save()

    def delete(self, account: str) -> None:
        self.deleted[account] = True
        self._save()

    def data(self) -> bytes:
        """Returns all that another replica needs to merge."""
        return self._doc.get_update()

    def merge(self, data: bytes) -> None:
        self._doc.apply_update(data)
        self._save()

    def _save(self) -> None:
        self._file.execute("REPLACE INTO saved VALUES (1, ?)", (self.data(),))
