"""One replica of the site's data: a pycrdt document that is saved in a file."""

from __future__ import annotations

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
        self._file.execute("CREATE TABLE IF NOT EXISTS saved (key TEXT PRIMARY KEY, value)")
        self._doc = Doc()
        if data := self._load("data"):
            self._doc.apply_update(data)
        self.profiles = self._doc.get("profiles", type=Map)
        self.deleted = self._doc.get("deleted", type=Map)

    def close(self) -> None:
        self._file.close()

    def create(self, account: str, bio: str) -> None:
        self.profiles[account] = bio
        self._save("data", self.data())

    def delete(self, account: str) -> None:
        self.deleted[account] = True
        self._save("data", self.data())

    def has(self, account: str) -> bool:
        return account in self.profiles and account not in self.deleted

    def username(self, account: str) -> str:
        """Returns the copy of the account's name, which can be out of date. Empty: it has none."""
        copies = self._copies(account)
        return copies[max(copies, key=int)] if len(copies) else ""

    def copy(self, usernames: dict[str, str], revision: int) -> None:
        """Stores the names that accounts have at a revision of the registry."""
        for account, username in usernames.items():
            # Rule 2: of two values for one key, pycrdt can keep either. So each revision has its
            # own key, and the highest one counts.
            copies = self._copies(account)
            copies[str(revision)] = username
            for older in sorted(copies, key=int)[:-1]:
                del copies[older]
        self._save("data", self.data())

    def data(self) -> bytes:
        """Returns all that another replica needs to merge."""
        return self._doc.get_update()

    def merge(self, data: bytes) -> None:
        self._doc.apply_update(data)
        self._save("data", self.data())

    def position(self) -> int | None:
        """Returns the revision that this replica's follower has reached. None: it never ran."""
        return self._load("position")

    def set_position(self, revision: int) -> None:
        self._save("position", revision)

    def _copies(self, account: str) -> Map:
        # Maps at the root merge by name. Of two nested maps with one key, one would be lost.
        return self._doc.get(f"usernames/{account}", type=Map)

    def _load(self, key: str):
        row = self._file.execute("SELECT value FROM saved WHERE key = ?", (key,)).fetchone()
        return row[0] if row else None

    def _save(self, key: str, value: bytes | int) -> None:
        self._file.execute("REPLACE INTO saved VALUES (?, ?)", (key, value))
