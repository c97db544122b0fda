"""`python -m tests.system.torture.callers`: runs callers in one place until standard input ends.

It reads a `Task` as one line of JSON, and writes the history to the task's file at the end, and its
stale reads beside it. Callers use a few names at a time and then change to new ones, which keeps
the history of each name short.
"""

import json
import os
import sys
import threading
import time
from bisect import bisect
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from math import inf
from pathlib import Path
from random import Random
from typing import NamedTuple

from namestore import NameStore
from namestore.errors import OutcomeUnknown, Unavailable
from tests.support.callers import Caller, note
from tests.support.history import Ask, History, Operation, Said, read_operations, write_operations
from tests.support.linearizability import Violation
from tests.system.torture.claims import claiming

# Owners of all-or-nothing batches: one for each batch.
BATCH_OWNER = "batch/"

_CALLERS = 8
_PAUSE_SECONDS = 0.04
_WAVE_SECONDS = 8.0
_WAVE_NAMES, _BATCH_NAMES = 24, 9


@dataclass(frozen=True)
class Task:
    """The work of one process.

    Attributes:
        began: The start of the run on the monotonic clock, which all processes share.
    """

    place: str
    endpoints: list[str]
    seed: int
    began: float
    path: str


class _StaleRead(NamedTuple):
    """A stale read that was answered. `limit` is its `max_staleness`."""

    client: str
    called: float
    limit: float | None
    revision: int


class _Worker:
    """One caller."""

    def __init__(self, task: Task, history: History, stale: list[_StaleRead], number: int) -> None:
        self._stale = stale
        self._task = task
        self._history = history
        self._name = f"{task.place}-{number}"
        self._random = Random(f"{task.seed}/{self._name}")

    def run(self, stop: threading.Event) -> None:
        """Makes calls until `stop` is set."""
        random = self._random
        endpoints = random.sample(self._task.endpoints, len(self._task.endpoints))
        mine: list[str] = []
        requests: list[tuple[str, bytes]] = []
        with NameStore(endpoints, timeout=random.uniform(1.5, 6)) as store:
            caller = Caller(store, self._history, self._name)
            while not stop.wait(random.expovariate(1 / _PAUSE_SECONDS)):
                choice, name = random.random(), self._draw("w", _WAVE_NAMES)
                if choice < 0.45:
                    request_id = os.urandom(16)
                    requests.append((name, request_id))
                    if caller.register(name, request_id):
                        mine.append(name)
                elif choice < 0.52 and requests:
                    # A late duplicate: it must hear what was answered before, and change nothing.
                    caller.register(*random.choice(requests[-200:]))
                elif choice < 0.60:
                    self._register_batch(store)
                elif choice < 0.65:
                    caller.release(name)  # usually somebody else's
                elif choice < 0.80 and mine:
                    caller.release(mine.pop(random.randrange(len(mine))))
                else:
                    caller.lookup(name)
                if random.random() < 0.3:
                    self._read_stale(store, name)

    def _read_stale(self, store: NameStore, name: str) -> None:
        limit, called = self._random.choice((None, 1.0)), time.monotonic()
        with suppress(Unavailable):
            revision = store.resolve(name, stale=True, max_staleness=limit).revision
            self._stale.append(_StaleRead(self._name, called, limit, revision))

    def _draw(self, kind: str, count: int) -> str:
        """A name of this wave, sometimes of an earlier one."""
        wave = int((time.monotonic() - self._task.began) / _WAVE_SECONDS)
        if self._random.random() < 0.1:
            wave = self._random.randint(0, wave)
        return f"user:{kind}{wave}-{self._random.randrange(count)}"

    def _register_batch(self, store: NameStore) -> None:
        names = sorted({self._draw("b", _BATCH_NAMES) for _ in range(4)})
        identity = os.urandom(16)
        owner = f"{BATCH_OWNER}{identity.hex()}"
        results = None
        said = Said.UNKNOWN
        history, calls = self._history, []
        for number, name in enumerate(names):
            recorded = history.call(self._name, Ask.REGISTER, name, owner, f"{owner}/{number}")
            calls.append((recorded, recorded.__enter__()))
        try:
            results = store.register_all(names, owner, request_id=identity).results
        except OutcomeUnknown:
            pass
        except Unavailable:
            said = Said.NOT_DONE
        for number, (recorded, call) in enumerate(calls):
            if results is not None and results[number].record:
                note(call, results[number])
            elif results is not None or said is Said.NOT_DONE:
                call.answer(Said.NOT_DONE)  # not granted because of others of its batch
            recorded.__exit__(None, None, None)


def collect(tasks: Iterable[Task], history: History) -> int:
    """Adds the operations of finished tasks to a history. Checks their stale reads; counts them."""
    stale: list[_StaleRead] = []
    for task in tasks:
        history.operations += read_operations(Path(task.path))
        stale += [_StaleRead(*each) for each in json.loads(_stale_path(task).read_text())]
    # By client, and for all under "": when each answer came, and the highest revision by then.
    seen: dict[str, list[tuple[float, int]]] = defaultdict(lambda: [(-inf, 0)])
    for each in sorted(history.operations, key=lambda each: each.returned):
        for known in (seen[each.client], seen[""]):
            known.append((each.returned, max(known[-1][1], each.revision or 0)))
    for read in stale:
        for client, age in ((read.client, 0.0), ("", inf if read.limit is None else read.limit)):
            _, needed = seen[client][bisect(seen[client], (read.called - age, inf)) - 1]
            if read.revision < needed:
                raise Violation(f"{read} lacks revision {needed} of {client or 'another caller'}")
    return len(stale)


def _stale_path(task: Task) -> Path:
    return Path(task.path).with_suffix(".stale.json")


def check_batches(operations: Iterable[Operation]) -> None:
    """Raises `Violation` if only some names of an all-or-nothing batch were granted.

    Callers do not release these names, and the test looks up every name at the end.
    """
    asked: dict[str, set[str]] = {}
    held: dict[str, set[str]] = {}
    for each in operations:
        if each.owner.startswith(BATCH_OWNER):
            asked.setdefault(each.owner, set()).add(each.name)
        owner = each.owner if each.said is Said.GRANTED else each.holder_owner
        if owner.startswith(BATCH_OWNER):
            held.setdefault(owner, set()).add(each.name)
    for owner, names in held.items():
        if names != asked[owner]:
            raise Violation(f"{owner} asked for {sorted(asked[owner])} and has {sorted(names)}")


def main() -> None:
    """Runs the task. An error that no caller expects is the process's failure."""
    task = Task(**json.loads(sys.stdin.readline()))
    history, stop, failures = History(time.monotonic), threading.Event(), list[str]()
    stale: list[_StaleRead] = []

    def work(number: int) -> None:
        try:
            _Worker(task, history, stale, number).run(stop)
        except BaseException as error:  # noqa: BLE001  # becomes the exit code
            failures.append(repr(error))

    threads = [threading.Thread(target=work, args=(number,)) for number in range(_CALLERS)]
    for thread in threads:
        thread.start()
    with claiming(task.endpoints, history, task.place, task.seed):
        sys.stdin.read()
        stop.set()
    for thread in threads:
        thread.join()
    write_operations(Path(task.path), history.operations)
    _stale_path(task).write_text(json.dumps(stale))
    sys.exit("\n".join(failures) or 0)


if __name__ == "__main__":
    main()
