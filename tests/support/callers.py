"""Callers that record their calls in a history."""

import os
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Any, Self

from namestore import NameStore
from namestore.client.values.names import NameRecord, RegisterResult
from namestore.errors import NameNotFound, NotOwner, OutcomeUnknown, Unavailable
from tests.support.eventually import eventually
from tests.support.history import Ask, Call, History, Said

# Tests share clusters, so each load needs its own names: a history must contain all their changes.
_LOADS = count(1)


@dataclass(frozen=True)
class Caller:
    """A client that records its calls. Its name is also the owner of its names."""

    store: NameStore
    history: History
    client: str

    def register(self, name: str, request_id: bytes | None = None) -> RegisterResult | None:
        """Registers a name. Returns None if it was not applied, or the outcome is unknown."""
        identity = request_id or os.urandom(16)
        with self._call(Ask.REGISTER, name, identity) as call:
            try:
                result = self.store.register(name, self.client, request_id=identity)
            except OutcomeUnknown:
                return None
            except Unavailable:
                call.answer(Said.NOT_DONE)
                return None
            note(call, result)
        return result

    def release(self, name: str) -> None:
        """Releases a name. Ignores names that belong to another owner."""
        identity = os.urandom(16)
        with self._call(Ask.RELEASE, name, identity) as call:
            try:
                call.answer(
                    Said.RELEASED, self.store.release(name, self.client, request_id=identity)
                )
            except OutcomeUnknown:
                return
            except Unavailable:
                call.answer(Said.NOT_DONE)
            except NameNotFound:
                call.answer(Said.NOT_FOUND)
            except NotOwner:
                # The error does not name the holder, so the history cannot check it.
                call.answer(Said.NOT_DONE)

    def lookup(self, name: str) -> None:
        """Looks up a name (linearizable)."""
        with self.history.call(self.client, Ask.LOOKUP, name) as call:
            try:
                record = self.store.lookup(name)
            except Unavailable:
                call.answer(Said.NOT_DONE)
                return
            note_record(call, record)

    def _call(self, ask: Ask, name: str, identity: bytes):  # type: ignore[no-untyped-def]
        return self.history.call(self.client, ask, name, self.client, identity.hex())


def note(call: Call, result: RegisterResult) -> None:
    """Records the answer to a register request."""
    record = result.record
    assert record is not None, "an answer always has the record"
    if result:
        call.answer(Said.GRANTED, record.create_revision)
    else:
        call.answer(Said.TAKEN, result.revision, record.owner, record.create_revision)


def note_record(call: Call, record: NameRecord | None) -> None:
    """Records the answer to a lookup."""
    if record is None:
        call.answer(Said.NOT_FOUND)
    else:
        call.answer(Said.FOUND, None, record.owner, record.create_revision)


@dataclass
class Load:
    """Threads that register, look up and release a small set of names.

    They run inside the `with` block.

    Attributes:
        endpoints: Endpoints for `NameStore`.
        access: Credentials, as arguments for `NameStore`.
        names: Number of names.
        timeout: Timeout of each call in seconds.
        pause: Pause of each caller between two calls in seconds.
    """

    endpoints: str
    history: History
    callers: int = 4
    names: int = 60
    prefix: str = field(default_factory=lambda: f"user:load-{next(_LOADS)}-")
    seed: int = 1
    timeout: float = 4.0
    pause: float = 0.0
    client_prefix: str = "caller"
    access: dict[str, Any] = field(default_factory=dict)
    _stop: threading.Event = field(default_factory=threading.Event)
    _threads: list[threading.Thread] = field(default_factory=list)
    _failures: list[BaseException] = field(default_factory=list)

    def __enter__(self) -> Self:
        for number in range(self.callers):
            thread = threading.Thread(target=self._guarded, args=(number,), daemon=True)
            self._threads.append(thread)
            thread.start()
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join(60)
        if error is None and self._failures:
            raise self._failures[0]
        if error is None:
            assert not any(thread.is_alive() for thread in self._threads), "a call hangs"

    @property
    def answered(self) -> int:
        """Number of answered calls of this load."""
        mine = [each for each in list(self.history.operations) if self._is_mine(each.client)]
        return sum(each.answered for each in mine)

    def wait_for_answers(self, more: int, timeout: float = 60.0) -> None:
        """Waits for this many more answers."""
        goal = self.answered + more
        eventually(lambda: self._failures or self.answered >= goal, f"{more} answers", timeout)

    def _is_mine(self, client: str) -> bool:
        return client.startswith(self.client_prefix)

    def _guarded(self, number: int) -> None:
        try:
            with NameStore(self.endpoints, timeout=self.timeout, **self.access) as store:
                self._ask_on(Caller(store, self.history, f"{self.client_prefix}-{number}"), number)
        except BaseException as error:  # noqa: BLE001  # raised again in the test
            self._failures.append(error)

    def _ask_on(self, caller: Caller, number: int) -> None:
        random = Random(f"{self.seed}/{number}")
        mine: list[str] = []
        while not self._stop.wait(self.pause):
            name = f"{self.prefix}{random.randrange(self.names)}"
            choice = random.random()
            if choice < 0.6:
                if caller.register(name):
                    mine.append(name)
            elif choice < 0.8 or not mine:
                caller.lookup(name)
            else:
                caller.release(mine.pop(random.randrange(len(mine))))


def in_thread(function: Callable[[], object]) -> Callable[[], object]:
    """Runs a function in a thread. Returns a function that waits for its result."""
    outcome: list[object] = []
    failure: list[BaseException] = []

    def run() -> None:
        try:
            outcome.append(function())
        except BaseException as error:  # noqa: BLE001  # raised again by `result`
            failure.append(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()

    def result() -> object:
        thread.join(60)
        assert not thread.is_alive(), "it hangs"
        if failure:
            raise failure[0]
        return outcome[0]

    return result
