"""The history of calls that `linearizability` checks.

This module does not import namestore, so it cannot share its faults. All times of a history come
from the same monotonic clock, in any unit.
"""

import json
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields, replace
from enum import Enum
from math import inf
from pathlib import Path


class Ask(Enum):
    """A kind of call."""

    REGISTER = "register"
    RELEASE = "release"
    LOOKUP = "lookup"  # linearizable


class Said(Enum):
    """A kind of answer."""

    GRANTED = "granted"
    TAKEN = "taken"
    RELEASED = "released"
    NOT_FOUND = "not found"
    NOT_OWNER = "not owner"
    FOUND = "found"
    UNKNOWN = "unknown"  # it may have been applied, or may still be
    NOT_DONE = "certainly not done"


@dataclass(frozen=True, slots=True)
class Operation:
    """A call, as its caller sees it.

    Attributes:
        owner: Empty for a look-up.
        request_id: Identifies the request. Calls with the same id are retries. Empty for a look-up.
        called: When the request was sent.
        returned: When the answer arrived. Infinite: never.
        revision: For GRANTED and RELEASED, the revision of the change. Otherwise, the revision of
            the state that was read. None: not given, as for errors.
        holder_owner: For TAKEN, NOT_OWNER and FOUND, the holder of the name.
        holder_revision: The holder's create_revision. 0: not given.
    """

    client: str
    ask: Ask
    name: str
    owner: str
    request_id: str
    called: float
    returned: float = inf
    said: Said = Said.UNKNOWN
    revision: int | None = None
    holder_owner: str = ""
    holder_revision: int = 0

    @property
    def answered(self) -> bool:
        """Whether the answer contains a definite result."""
        return self.said not in (Said.UNKNOWN, Said.NOT_DONE)


@dataclass
class Call:
    """A call in progress. Its outcome stays unknown unless `answer` is called."""

    operation: Operation
    done: Operation | None = None

    def answer(
        self,
        said: Said,
        revision: int | None = None,
        holder_owner: str = "",
        holder_revision: int = 0,
    ) -> None:
        """Records the answer."""
        self.done = replace(
            self.operation,
            said=said,
            revision=revision,
            holder_owner=holder_owner,
            holder_revision=holder_revision,
        )


@dataclass
class History:
    """Records calls from any number of threads.

    Attributes:
        clock: Read before sending a request, and after receiving its answer.
    """

    clock: Callable[[], float]
    operations: list[Operation] = field(default_factory=list)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    @contextmanager
    def call(
        self,
        client: str,
        ask: Ask,
        name: str,
        owner: str = "",
        request_id: str = "",
        called: float | None = None,
    ) -> Iterator[Call]:
        """Records a call. If an exception leaves the block, the outcome is unknown.

        `called` is the time when the call was due, if that was earlier.
        """
        began = self.clock() if called is None else called
        call = Call(Operation(client, ask, name, owner, request_id, began))
        try:
            yield call
        finally:
            done = call.done or call.operation
            # An unknown call may still be applied at any later time.
            if done.said is not Said.UNKNOWN:
                done = replace(done, returned=self.clock())
            with self._lock:
                self.operations.append(done)


def write_operations(path: Path, operations: Iterable[Operation]) -> None:
    """Writes the history of a process to a file, so that another process can check it."""
    names = [each.name for each in fields(Operation)]  # `asdict` takes three times as long
    with path.open("w") as file:
        file.writelines(
            json.dumps({name: getattr(each, name) for name in names}, default=_name) + "\n"
            for each in operations
        )


def _name(value: Enum) -> str:
    return value.name


def read_operations(path: Path) -> list[Operation]:
    """Reads a file of `write_operations`."""
    lines = map(json.loads, path.read_text().splitlines())
    return [Operation(**{**x, "ask": Ask[x["ask"]], "said": Said[x["said"]]}) for x in lines]


def requests(operations: list[Operation]) -> list[Operation]:
    """Merges the attempts of each request into one operation.

    The operation lasts from the first call to the first answer, because later answers to retries do
    not limit when it was applied. Attempts that were not applied are omitted.

    Raises:
        AssertionError: Attempts of the same request got different answers.
    """
    merged: dict[str, Operation] = {}
    single: list[Operation] = []
    for operation in sorted(operations, key=lambda operation: operation.called):
        if operation.said is Said.NOT_DONE:
            continue
        if not operation.request_id:
            single.append(operation)
            continue
        earlier = merged.get(operation.request_id)
        merged[operation.request_id] = operation if earlier is None else _merge(earlier, operation)
    return [*single, *merged.values()]


def _merge(first: Operation, second: Operation) -> Operation:
    asked = [(each.ask, each.name, each.owner) for each in (first, second)]
    assert asked[0] == asked[1], f"request_id {first.request_id!r} was used twice: {asked}"
    if not second.answered:
        return first
    if not first.answered:
        return replace(second, called=first.called)
    heard = [(each.said.value, each.revision) for each in (first, second)]
    assert heard[0] == heard[1], f"the attempts of {first.request_id!r} heard {heard}"
    return replace(first, returned=min(first.returned, second.returned))
