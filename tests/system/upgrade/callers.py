"""Calls until its input ends. Its arguments are ENDPOINTS NAME RATE TIMEOUT FILE.

If the nodes require a token, environment variables name its file, as for `namestore-cli`.
The callers use the client of the imported release. They print failed calls. They create the file
when they begin, and write their history to it at the end.
"""

import asyncio
import os
import sys
import threading
import time
from itertools import count
from pathlib import Path
from random import Random

from namestore import NameStore, aio
from namestore.client.credentials import Credentials
from namestore.errors import NamestoreError
from namestore.policy import Policy, Profile
from tests.support.callers import note, note_record
from tests.support.history import Ask, History, write_operations

_TICK_SECONDS = 0.002
_REGISTERS_PER_LOOKUP = 4
_REGISTERS_PER_REPEATED_NAME = 10
_LIVES_PAUSE_SECONDS = 1.0


class Load:
    """Calls that start when they are due, even if earlier ones are still unanswered.

    Concurrent processes register the same names at the same time. Some names are repeated.

    Args:
        store: The client.
        history: Records the calls. Each begins when it is due.
        client: Name of the caller, which owns the names.
        rate: Registrations per second.
    """

    def __init__(self, store: aio.NameStore, history: History, client: str, rate: int) -> None:
        self._store, self._history, self._client, self._rate = store, history, client, rate

    async def run(self, stop: threading.Event) -> None:
        """Makes calls until `stop` is set, and waits for their answers."""
        random = Random(self._client)
        async with asyncio.TaskGroup() as calls:
            for number in count(int(time.monotonic() * self._rate)):
                due = number / self._rate
                while time.monotonic() < due:
                    if stop.is_set():
                        return
                    await asyncio.sleep(_TICK_SECONDS)
                earlier = f"user:{number - random.randrange(self._rate)}"
                repeated = number % _REGISTERS_PER_REPEATED_NAME == 0
                calls.create_task(self._register(earlier if repeated else f"user:{number}", due))
                if number % _REGISTERS_PER_LOOKUP == 0:
                    calls.create_task(self._lookup(earlier, due))

    async def _register(self, name: str, due: float) -> None:
        identity, owner = os.urandom(16), self._client
        with self._history.call(owner, Ask.REGISTER, name, owner, identity.hex(), due) as call:
            try:
                note(call, await self._store.register(name, owner, request_id=identity))
            except NamestoreError as error:
                _print_failure(name, error)

    async def _lookup(self, name: str, due: float) -> None:
        with self._history.call(self._client, Ask.LOOKUP, name, called=due) as call:
            try:
                note_record(call, await self._store.lookup(name))
            except NamestoreError as error:
                _print_failure(name, error)


def _print_failure(name: str, error: NamestoreError) -> None:
    sys.stdout.write(f"{time.monotonic():.3f} {name}: {type(error).__name__}: {error}\n")


def live(store: NameStore, namespace: str) -> None:
    """Makes every kind of change once in a new namespace, and reads the results."""
    policy = Policy(profile=Profile.USERNAME, look_alikes=True, redirect_after_rename=True)
    assert store.put_namespace(namespace, policy)
    first, second, owner = f"{namespace}:alice", f"{namespace}:bob", "ann"
    granted = store.register(first, owner, payload=b"old", ttl=600)
    assert granted
    store.confirm(first, owner)
    store.update(first, owner, payload=b"new")
    assert store.rename(first, second, owner)
    found = store.resolve(first).redirect
    assert found is not None
    assert (found.name, found.payload) == (second, b"new")
    with store.watch(f"{namespace}:", from_revision=granted.record.create_revision) as feed:
        assert [next(feed).kind for _ in range(3)] == ["REGISTERED", "CONFIRMED", "UPDATED"]
    assert [record.name for record in store.list(f"{namespace}:")] == [second]
    assert len(store.history(second).holdings) == 1
    assert store.register_all([first, f"{namespace}:eve"], owner)
    store.release(second, owner)


def live_on(endpoints: str, name: str, timeout: float, stop: threading.Event) -> None:
    """Repeats `live` until `stop` is set."""
    with NameStore(endpoints, timeout=timeout, **Credentials().arguments()) as store:
        for number in count():
            if stop.wait(_LIVES_PAUSE_SECONDS):
                return
            live(store, f"{name}-{number}")


async def main() -> None:
    """Runs the callers."""
    endpoints, name, rate, seconds, path = sys.argv[1:]
    timeout = float(seconds)
    history, stop = History(time.monotonic), threading.Event()
    async with aio.NameStore(endpoints, timeout=timeout, **Credentials().arguments()) as store:
        await asyncio.to_thread(Path(path).touch)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(Load(store, history, name, int(rate)).run(stop))
            tasks.create_task(asyncio.to_thread(live_on, endpoints, name, timeout, stop))
            await asyncio.to_thread(sys.stdin.read)
            stop.set()
    write_operations(Path(path), history.operations)


if __name__ == "__main__":
    asyncio.run(main())
