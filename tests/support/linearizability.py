"""Checks whether the history of a registry is linearizable.

For each name, it searches for an order of the operations that agrees with real time and explains
every answer (Wing and Gong 1993, with Lowe's cache of tried configurations, 2017). Names are
independent, which keeps the searches small. Revisions must follow the order of all changes.

An operation with an unknown outcome may have been applied at any time after its call, or never. A
refusal without the holder's name is valid while anyone but the caller holds the name.
"""

from collections import defaultdict
from collections.abc import Iterator
from math import inf
from typing import NamedTuple

from tests.support.history import Ask, Operation, Said, requests


class Violation(AssertionError):
    """The history is not linearizable."""


class _Holder(NamedTuple):
    """The holder of a name, and the revision of its registration. 0: not known yet."""

    owner: str
    revision: int


def check(operations: list[Operation]) -> None:
    """Raises `Violation` unless the history is linearizable."""
    check_revisions(operations)
    check_names(operations)


def check_revisions(operations: list[Operation]) -> None:
    """Raises `Violation` unless the revisions are a single order of all changes, in real time.

    An operation must not return before another one with a lower revision is called.
    """
    told = [each for each in _merged(operations) if each.answered and each.revision is not None]
    changes: dict[int, Operation] = {}
    for each in told:
        if each.said in (Said.GRANTED, Said.RELEASED):
            other = changes.setdefault(each.revision or 0, each)
            if other is not each:
                raise Violation(f"two changes at one revision: {other}, {each}")
    latest, pending, revision = -inf, -inf, -1
    for each in sorted(told, key=lambda operation: operation.revision or 0):
        if each.revision != revision:
            latest, revision = max(latest, pending), each.revision or 0
        if each.returned < latest:
            raise Violation(f"a lower revision was asked for later than this returned: {each}")
        pending = max(pending, each.called)


def check_names(operations: list[Operation]) -> None:
    """Raises `Violation` unless some order explains the answers about each name."""
    by_name: dict[str, list[Operation]] = defaultdict(list)
    for operation in _merged(operations):
        by_name[operation.name].append(operation)
    for name, group in by_name.items():
        group.sort(key=lambda operation: operation.called)
        if not _is_explained(group):
            answers = "\n  ".join(map(str, group))
            raise Violation(f"no order explains the answers about {name!r}:\n  {answers}")


def _merged(operations: list[Operation]) -> list[Operation]:
    """Merges the attempts of each request."""
    try:
        return requests(operations)
    except AssertionError as error:
        raise Violation(str(error)) from error


def _is_explained(operations: list[Operation]) -> bool:
    """Runs a depth-first search over (placed operations, holder). Tries each configuration once."""
    all_answered = sum(1 << place for place, each in enumerate(operations) if each.answered)
    tried: set[tuple[int, _Holder | None]] = set()
    waiting: list[tuple[int, _Holder | None]] = [(0, None)]
    while waiting:
        configuration = waiting.pop()
        if configuration in tried:
            continue
        tried.add(configuration)
        placed, holder = configuration
        if placed & all_answered == all_answered:
            return True
        waiting.extend(_next(operations, placed, holder))
    return False


def _next(
    operations: list[Operation], placed: int, holder: _Holder | None
) -> list[tuple[int, _Holder | None]]:
    """Returns the configurations after the next answer, which must be concurrent with the others.

    If an answer is valid now and changes nothing, it is placed without alternatives, because every
    order that has it later is also valid with it here. Operations with an unknown outcome are
    placed only to make an answer valid, and as few as possible, because later answers may need the
    others.
    """
    answered, unknown = _open(operations, placed)
    choices: list[tuple[int, _Holder | None]] = []
    for place in answered:
        operation = operations[place]
        with_this, results = placed | 1 << place, list(_results(operation, holder))
        if holder in results:
            return [(with_this, holder)]
        choices.extend((with_this, after) for after in results)
        if results:
            continue
        for steps in _ways(operation, holder, [operations[each] for each in unknown]):
            used = _use(operations, unknown, steps)
            if used is not None:
                wanted = None if steps[-1][0] is Ask.RELEASE else _Holder(steps[-1][1], 0)
                choices.extend((with_this | used, each) for each in _results(operation, wanted))
    return choices


def _open(operations: list[Operation], placed: int) -> tuple[list[int], list[int]]:
    """Returns the operations that may come next, with a known and with an unknown outcome.

    They were called before the first of the remaining answers arrived. Operations are sorted by
    their call.
    """
    answered, unknown, horizon = [], [], inf
    first = (~placed & (placed + 1)).bit_length() - 1
    for place in range(first, len(operations)):
        if placed >> place & 1:
            continue
        operation = operations[place]
        if operation.called > horizon:
            break
        if operation.answered:
            answered.append(place)
            horizon = min(horizon, operation.returned)
        else:
            unknown.append(place)
    return answered, unknown


def _ways(
    operation: Operation, holder: _Holder | None, unknown: list[Operation]
) -> Iterator[list[tuple[Ask, str]]]:
    """Yields up to two steps with an unknown outcome that would make the answer valid."""
    steps = [] if holder is None else [(Ask.RELEASE, holder.owner)]
    match operation.said:
        case Said.GRANTED | Said.NOT_FOUND:
            yield steps
        case Said.RELEASED:
            yield [*steps, (Ask.REGISTER, operation.owner)]
        case _:
            registering = {each.owner for each in unknown if each.ask is Ask.REGISTER}
            for owner in sorted(registering):
                if _may_mean(operation, owner):
                    yield [*steps, (Ask.REGISTER, owner)]


def _use(
    operations: list[Operation], unknown: list[int], steps: list[tuple[Ask, str]]
) -> int | None:
    """Returns the earliest unknown operations for these steps as a bit set, or None."""
    used = 0
    for ask, owner in steps:
        fitting = (
            place
            for place in unknown
            if (operations[place].ask, operations[place].owner) == (ask, owner)
        )
        place = next(fitting, None)
        if place is None:
            return None
        used |= 1 << place
    return used


def _results(operation: Operation, holder: _Holder | None) -> Iterator[_Holder | None]:
    """Yields the holder after the operation, if its answer is valid now."""
    match operation.said:
        case Said.GRANTED:
            if holder is None:
                yield _Holder(operation.owner, operation.revision or 0)
        case Said.NOT_FOUND:
            if holder is None:
                yield None
        case Said.RELEASED:
            if holder is not None and holder.owner == operation.owner:
                yield None
        case _:
            if holder is not None and _may_mean(operation, holder.owner):
                told = operation.holder_revision
                if 0 in (told, holder.revision, told - holder.revision):
                    yield _Holder(holder.owner, holder.revision or told)


def _may_mean(operation: Operation, owner: str) -> bool:
    """Whether the answer may refer to this owner."""
    if operation.said is Said.NOT_OWNER:
        return owner != operation.owner and operation.holder_owner in ("", owner)
    return owner == operation.holder_owner
