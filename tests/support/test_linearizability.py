"""The judge accepts what one registry can answer, and nothing else."""

from dataclasses import replace

import pytest

from tests.support.history import Ask, Operation, Said
from tests.support.linearizability import Violation, check

REG, REL, LOOK = Ask.REGISTER, Ask.RELEASE, Ask.LOOKUP
ANN = ("ann", 1)


def op(
    ask: Ask,
    who: str,
    called: float,
    returned: float,
    said: Said,
    revision: int | None = None,
    holder: tuple[str, int] = ("", 0),
    request: str = "",
) -> Operation:
    """An operation on `user:a`. Without `request` it is its caller's only one of this kind."""
    request_id = "" if ask is LOOK else request or f"{who}-{ask.value}"
    owner = "" if ask is LOOK else who
    return Operation(
        who, ask, "user:a", owner, request_id, called, returned, said, revision, *holder
    )


def unknown(ask: Ask, who: str, called: float, request: str = "") -> Operation:
    return op(ask, who, called, float("inf"), Said.UNKNOWN, request=request)


def refused(who: str, called: float, returned: float, since: int = 0) -> Operation:
    """A release that is refused without the name of the holder."""
    return op(REL, who, called, returned, Said.NOT_OWNER, None, ("", since))


GRANTED = op(REG, "ann", 0, 1, Said.GRANTED, 1)
RELEASED = op(REL, "ann", 2, 3, Said.RELEASED, 2)

GOOD = {
    "one after the other": [
        op(LOOK, "x", -2, -1, Said.NOT_FOUND, 0),
        GRANTED,
        op(REG, "bob", 1.1, 1.2, Said.TAKEN, 1, ANN),
        op(LOOK, "x", 1.3, 1.4, Said.FOUND, 1, ANN),
        op(REL, "bob", 1.5, 1.6, Said.NOT_OWNER, None, ANN),
        RELEASED,
        op(LOOK, "x", 4, 5, Said.NOT_FOUND, 2),
        op(REG, "bob", 6, 7, Said.GRANTED, 3, request="again"),
    ],
    "a race answered out of order": [
        op(REG, "bob", 0, 1, Said.TAKEN, 1, ANN),
        op(REG, "ann", 0, 9, Said.GRANTED, 1),
    ],
    "unknown requests that happened, and that did not": [
        GRANTED,
        unknown(REL, "ann", 2),
        unknown(REL, "ann", 2, "again"),
        op(LOOK, "x", 3, 4, Said.FOUND, 1, ANN),
        op(REG, "bob", 5, 6, Said.GRANTED, 3),
    ],
    "a retry learns that it won": [
        unknown(REG, "ann", 0),
        op(REG, "bob", 2, 3, Said.TAKEN, 1, ANN),
        op(REG, "ann", 4, 5, Said.GRANTED, 1),
    ],
    "a retry after the release": [
        GRANTED,
        RELEASED,
        op(REG, "ann", 4, 5, Said.GRANTED, 1),
        op(LOOK, "x", 6, 7, Said.NOT_FOUND, 2),
    ],
    "refused, because it was released and taken in between": [
        GRANTED,
        unknown(REL, "ann", 2, "first"),
        unknown(REG, "bob", 2),
        refused("ann", 3, 4),
        op(LOOK, "x", 5, 6, Said.FOUND, 3, ("bob", 3)),
    ],
    "certainly not done, then by another": [
        op(REG, "ann", 0, 1, Said.NOT_DONE),
        op(REG, "bob", 2, 3, Said.GRANTED, 1),
    ],
}

BAD = {
    "granted twice": [
        op(REG, "ann", 0, 9, Said.GRANTED, 1),
        op(REG, "bob", 0, 9, Said.GRANTED, 2),
    ],
    "a lost grant": [GRANTED, op(LOOK, "x", 2, 3, Said.NOT_FOUND, 1)],
    "a stale read": [GRANTED, RELEASED, op(LOOK, "x", 4, 5, Said.FOUND, None, ANN)],
    "released by another": [GRANTED, op(REL, "bob", 2, 3, Said.RELEASED, 2)],
    "the owner refused": [GRANTED, refused("ann", 2, 3)],
    "taken by nobody": [op(REG, "bob", 0, 1, Said.TAKEN, 1, ANN)],
    "taken before it was asked for": [
        op(REG, "bob", 0, 1, Said.TAKEN, 1, ANN),
        op(REG, "ann", 2, 3, Said.GRANTED, 1),
    ],
    "an unknown request that happened twice": [
        unknown(REG, "ann", 0),
        op(LOOK, "x", 1, 2, Said.FOUND, 1, ANN),
        op(REL, "ann", 3, 4, Said.RELEASED, 2),
        op(LOOK, "x", 5, 6, Said.FOUND, 3, ("ann", 3)),
    ],
    "certainly not done, and done": [
        op(REG, "ann", 0, 1, Said.NOT_DONE),
        op(LOOK, "x", 2, 3, Said.FOUND, 1, ANN),
    ],
    "a late duplicate that took effect": [
        GRANTED,
        RELEASED,
        op(REG, "ann", 4, 5, Said.GRANTED, 3),
    ],
    "two changes at one revision": [
        GRANTED,
        replace(op(REG, "bob", 0, 9, Said.GRANTED, 1), name="user:b"),
    ],
    "revisions against real time": [
        op(REG, "ann", 0, 1, Said.GRANTED, 2),
        replace(op(REG, "bob", 2, 3, Said.GRANTED, 1), name="user:b"),
    ],
    "a read behind another name's change": [
        op(REG, "ann", 0, 1, Said.GRANTED, 2),
        replace(op(LOOK, "x", 2, 3, Said.NOT_FOUND, 1), name="user:b"),
    ],
}


@pytest.mark.parametrize("name", GOOD)
def test_possible_histories_are_accepted(name: str) -> None:
    check(GOOD[name])


@pytest.mark.parametrize("name", BAD)
def test_impossible_histories_are_found(name: str) -> None:
    with pytest.raises(Violation):
        check(BAD[name])


def test_large_races_are_judged_quickly() -> None:
    winner = op(REG, "w", 0, 100, Said.GRANTED, 1)
    losers = [op(REG, f"l{n}", 0, 100, Said.TAKEN, 1, ("w", 1)) for n in range(60)]
    lost = [unknown(REG, f"u{n}", 0) for n in range(60)]
    check([*lost, *losers, winner])
    with pytest.raises(Violation):
        check([*lost, *losers, winner, op(REG, "z", 0, 100, Said.GRANTED, 2)])
