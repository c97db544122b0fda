"""Loads the example on a CRDT without one of its rules, and runs it in a process that is killed.

python -m tests.project.examples.crdt_rules ENDPOINT FILE write|follow STEP RULE
"""

from __future__ import annotations

import asyncio
import itertools
import os
import signal
import sys
from pathlib import Path
from typing import Any

from namestore.aio import NameStore

EXAMPLE = Path(__file__).resolve().parents[3] / "examples" / "crdt"

_CREATE = "self.replica.create(account, bio)"
_COPY, _POSITION = "self.replica.copy(usernames, revision)", "self.replica.set_position(revision)"
# How to drop each rule: texts of the example, and what replaces them.
EDITS = {
    "one name for each owner": {"names_per_owner_max = 1": ""},
    "the document before the name": {
        _CREATE: "",
        "raise\n        return": f"raise\n        {_CREATE}\n        return",
    },
    "the higher revision": {"copies[str(revision)]": "copies['0']"},
    "the follower": {"self._advance(changed,": "self._advance({},"},
    "the position after the copy": {f"{_COPY}\n        {_POSITION}": f"{_POSITION}; {_COPY}"},
    "a new export": {"\n    return None\n": "\n    return {}\n"},
    "releasing again and again": {
        "in list(self.replica.deleted):": "in {*self.replica.deleted} - "
        "vars(self).setdefault('done', set()):\n            self.done.add(account)"
    },
    "the owner in a release": {
        "release(PREFIX + username, owner=account)": "release(PREFIX + username, "
        "owner=await self.find(username) or account)"
    },
    "Lookup": {
        "record = await self.names.lookup(PREFIX + username)": "return next((each for each in "
        "self.replica.profiles if self.replica.username(each) == username), None)"
    },
}


def source(file: str, dropped: str) -> str:
    text = (EXAMPLE / file).read_text()
    for old, new in EDITS.get(dropped, {}).items():
        text = text.replace(old, new)
    return text


def open_accounts(names: Any, path: Path, dropped: str) -> Any:
    replica: dict[str, Any] = {}
    accounts: dict[str, Any] = {}
    exec(source("replica.py", dropped), replica)  # noqa: S102  # our own code
    exec(source("accounts.py", dropped), accounts)  # noqa: S102
    return accounts["Accounts"](names, replica["Replica"](path))


async def _run(endpoint: str, path: str, work: str, last_step: str, dropped: str) -> None:
    """Dies before a step: a write to the file, or to the registry. Ends if it has fewer steps."""
    steps = itertools.count(1)

    def counted(function: Any) -> Any:
        def call(*arguments: Any, **options: Any) -> Any:
            if next(steps) == int(last_step):
                os.kill(os.getpid(), signal.SIGKILL)
            return function(*arguments, **options)

        return call

    async with NameStore(endpoint, timeout=60) as names:
        site = open_accounts(names, Path(path), dropped)
        site.replica._save = counted(site.replica._save)
        for call in ("register", "rename", "release"):
            setattr(names, call, counted(getattr(names, call)))
        if work == "follow":
            await site.follow()
        account = await site.sign_up(f"old{last_step}", "")
        await site.rename(account, f"new{last_step}")
        site.replica.delete(account)
        await site.release_deleted()


if __name__ == "__main__":
    asyncio.run(_run(*sys.argv[1:]))
