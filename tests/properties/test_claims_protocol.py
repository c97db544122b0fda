"""A model of the claim protocol (docs/claims.md), explored in every interleaving.

Transactions in the databases "eu" and "us" sign up, rename and delete. Each can stop at any step
and roll back, wholly or to a savepoint. A call to the registry can arrive after its caller gave up.
Any number of sweepers run, and their calls can be delayed without limit.

The protocol keeps its promises in all states, and breaks one as soon as any rule is dropped.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import Enum, auto
from typing import Any, NamedTuple

import pytest


class Rule(Enum):
    INSERT_THE_ID_BEFORE_CLAIMING = auto()
    KEEP_THE_ID_AND_THE_ROW_IN_ONE_SAVEPOINT = auto()
    READ_THE_OLD_NAME_UNDER_THE_LOCK_OF_THE_ROW = auto()
    LEAVE_OPEN_CLAIMS_ALONE = auto()
    SETTLE_ONLY_CLAIMS_OF_THE_OWN_DATABASE = auto()
    DELETE_THE_ID_ONLY_AFTER_SETTLING = auto()
    PENDING_NAMES_NEVER_EXPIRE = auto()
    SETTLING_IS_CONDITIONAL_ON_THE_CLAIM = auto()
    THE_OLD_NAME_STAYS_UNTIL_THE_COMMIT = auto()
    A_NAME_WAITS_FOR_ALL_ITS_CLAIMS = auto()
    FOLLOW_ONLY_VISIBLE_CLAIMS = auto()


class Change(NamedTuple):
    """Gives a row a name, or deletes it (""). The owner of a name is the row."""

    row: str
    name: str


class Scenario(NamedTuple):
    """The names of the rows at first, and the transactions. A row begins with its database."""

    rows: dict[str, str]
    transactions: list[list[Change]]


SCENARIOS = {
    "three sign-ups": Scenario(
        {}, [[Change("eu1", "a")], [Change("eu2", "a")], [Change("us", "a")]]
    ),
    "rename and back": Scenario(
        {"eu1": "a"}, [[Change("eu1", "b")], [Change("eu1", "a")], [Change("us", "a")]]
    ),
    "rename and back in one transaction": Scenario(
        {"eu1": "a"}, [[Change("eu1", "b"), Change("eu1", "a")], [Change("us", "a")]]
    ),
    "rename and delete of one row": Scenario(
        {"eu1": "a"}, [[Change("eu1", "b")], [Change("eu1", "")], [Change("us", "b")]]
    ),
    "delete and two sign-ups": Scenario(
        {"eu1": "a"}, [[Change("eu1", "")], [Change("eu2", "a")], [Change("us", "a")]]
    ),
    "sign-up, delete and sign-up in one transaction": Scenario(
        {}, [[Change("eu1", "a"), Change("eu1", ""), Change("eu2", "a")]]
    ),
}

Id = tuple[int, int]  # of a claim: the transaction, and the position of its change


class Mark(NamedTuple):
    """A claim on a name: a row takes the name (+1) or gives it up (-1)."""

    claim: Id
    owner: str
    rows: int
    committed: bool = False


class Name(NamedTuple):
    """A name in the registry. It is pending while it has marks."""

    owner: str = ""  # without the marks
    marks: tuple[Mark, ...] = ()


class Transaction(NamedTuple):
    change: int = 0
    step: int = 0
    old: str = ""
    ids: frozenset[Id] = frozenset()
    writes: tuple[Change, ...] = ()
    locks: frozenset[str] = frozenset()


class State(NamedTuple):
    a: Name
    b: Name
    rows: frozenset[Change]
    transactions: tuple[Transaction | None, ...]  # None: ended
    ids: frozenset[Id] = frozenset()  # committed in the table of claims
    late_claims: frozenset[tuple[Id, str]] = frozenset()  # with the old name
    late_settles: frozenset[tuple[Id, bool]] = frozenset()  # with "committed"


class Model:
    """The steps that are possible in a scenario, without one rule."""

    def __init__(self, scenario: Scenario, dropped: Rule | None) -> None:
        self.scenario = scenario
        self.rules = set(Rule) - {dropped}
        self.steps = [self.read, self.insert_id, self.call_claim, self.write]
        if Rule.INSERT_THE_ID_BEFORE_CLAIMING not in self.rules:
            self.steps = [self.read, self.call_claim, self.insert_id, self.write]

    def change(self, claim: Id) -> Change:
        return self.scenario.transactions[claim[0]][claim[1]]

    def database(self, claim: Id) -> str:
        return self.change(claim).row[:2]

    # -- the registry ----------------------------------------------------------------------------

    def claim(self, s: State, claim: Id, old: str, follows: frozenset[Id]) -> State | None:
        """The rpc Claim. None: refused."""
        row, new = self.change(claim)
        if new:
            name: Name = getattr(s, new)
            may_commit = [m for m in name.marks if m.rows > 0 or m.committed or m.claim in follows]
            if owners_after(name, may_commit):
                return None
            s = put(s, new, name._replace(marks=(*name.marks, Mark(claim, row, 1))))
        if old:
            name = getattr(s, old)
            if Rule.THE_OLD_NAME_STAYS_UNTIL_THE_COMMIT not in self.rules:
                return put(s, old, Name())
            if row in (name.owner, *(mark.owner for mark in name.marks)):
                s = put(s, old, name._replace(marks=(*name.marks, Mark(claim, row, -1))))
        return s

    def settle(self, s: State, claim: Id, committed: bool) -> State:
        """The rpc Settle."""
        new = self.change(claim).name
        is_conditional = Rule.SETTLING_IS_CONDITIONAL_ON_THE_CLAIM in self.rules
        if not is_conditional and new and not committed and claim not in unsettled(s):
            return put(s, new, Name())
        for label in "ab":
            name: Name = getattr(s, label)
            own = [mark for mark in name.marks if mark.claim == claim and not mark.committed]
            if not own:
                continue
            marks = tuple(
                mark._replace(committed=True) if mark in own else mark
                for mark in name.marks
                if committed or mark not in own
            )
            if Rule.A_NAME_WAITS_FOR_ALL_ITS_CLAIMS not in self.rules:
                marks = tuple(mark for mark in marks if mark.committed)
            if not all(mark.committed for mark in marks):
                s = put(s, label, name._replace(marks=marks))
            else:
                s = put(s, label, Name("".join(owners_after(name, marks))))
        return s

    # -- a transaction: each step yields the states after it, and the transaction -----------------

    def read(self, s: State, t: Transaction, claim: Id) -> Iterator[tuple[State, Transaction]]:
        row, new = self.change(claim)
        if Rule.READ_THE_OLD_NAME_UNDER_THE_LOCK_OF_THE_ROW in self.rules:
            if is_locked(s, t, row):
                return
            t = t._replace(locks=t.locks | {row})
        old = dict([*s.rows, *t.writes]).get(row, "")
        yield s, next_change(t) if old == new else t._replace(old=old, step=1)

    def insert_id(self, s: State, t: Transaction, claim: Id) -> Iterator[tuple[State, Transaction]]:
        yield s, t._replace(ids=t.ids | {claim}, step=t.step + 1)

    def call_claim(
        self, s: State, t: Transaction, claim: Id
    ) -> Iterator[tuple[State, Transaction]]:
        follows = frozenset(unsettled(s))
        if Rule.FOLLOW_ONLY_VISIBLE_CLAIMS in self.rules:
            follows = t.ids | {id_ for id_ in s.ids if self.database(id_) == self.database(claim)}
        if granted := self.claim(s, claim, t.old, follows):
            yield granted, t._replace(step=t.step + 1)
        gave_up = s._replace(late_claims=s.late_claims | {(claim, t.old)})
        yield gave_up, self.rolled_back_to_savepoint(t, claim)

    def write(self, s: State, t: Transaction, claim: Id) -> Iterator[tuple[State, Transaction]]:
        row = self.change(claim).row
        if not is_locked(s, t, row):
            writes = (*t.writes, self.change(claim))
            yield s, next_change(t._replace(writes=writes, locks=t.locks | {row}))
        yield s, self.rolled_back_to_savepoint(t, claim)

    def rolled_back_to_savepoint(self, t: Transaction, claim: Id) -> Transaction:
        if Rule.KEEP_THE_ID_AND_THE_ROW_IN_ONE_SAVEPOINT in self.rules:
            t = t._replace(ids=t.ids - {claim})
        return next_change(t)

    def transaction(self, s: State, index: int, t: Transaction) -> Iterator[State]:
        def having(s: State, t: Transaction | None) -> State:
            return s._replace(
                transactions=(*s.transactions[:index], t, *s.transactions[index + 1 :])
            )

        yield having(s, None)  # it rolls back, or its process dies
        if t.change < len(self.scenario.transactions[index]):
            for after in self.steps[t.step](s, t, (index, t.change)):
                yield having(*after)
        else:
            rows = frozenset(Change(*row) for row in dict([*s.rows, *t.writes]).items() if row[1])
            yield having(s._replace(rows=rows, ids=s.ids | t.ids), None)

    # -- sweepers, which include a worker that settles its own claims ----------------------------

    def sweep(self, s: State) -> Iterator[State]:
        def sending(claim: Id, committed: bool) -> State:
            return s._replace(late_settles=s.late_settles | {(claim, committed)})

        pending = unsettled(s)
        for claim in s.ids:
            # A delayed call for a committed claim does what a prompt one does, or nothing.
            yield self.settle(s, claim, True)
            if claim not in pending or Rule.DELETE_THE_ID_ONLY_AFTER_SETTLING not in self.rules:
                # A sweeper that listed the claim earlier now finds no id.
                yield sending(claim, False)._replace(ids=s.ids - {claim})
        for claim in pending:
            t = s.transactions[claim[0]]
            is_open = t is not None and claim in t.ids
            if (
                not (is_open or claim in s.ids)
                or (is_open and Rule.LEAVE_OPEN_CLAIMS_ALONE not in self.rules)
                or Rule.SETTLE_ONLY_CLAIMS_OF_THE_OWN_DATABASE not in self.rules
            ):
                yield sending(claim, False)

    def successors(self, s: State) -> Iterator[State]:
        for index, t in enumerate(s.transactions):
            if t is not None:
                yield from self.transaction(s, index, t)
        yield from self.sweep(s)
        for late in s.late_claims:
            arrived = s._replace(late_claims=s.late_claims - {late})
            yield self.claim(arrived, *late, frozenset()) or arrived
        for call in s.late_settles:
            yield self.settle(s._replace(late_settles=s.late_settles - {call}), *call)
        if Rule.PENDING_NAMES_NEVER_EXPIRE not in self.rules:
            for claim in unsettled(s):
                yield self.settle(s, claim, False)

    def violation(self) -> str | None:
        """Explores all states. Returns the first broken promise."""
        owners = {name: row for row, name in self.scenario.rows.items()}
        first = State(
            Name(owners.get("a", "")),
            Name(owners.get("b", "")),
            frozenset(Change(*row) for row in self.scenario.rows.items()),
            (Transaction(),) * len(self.scenario.transactions),
        )
        seen, todo = {first}, [first]
        while todo:
            s = todo.pop()
            if broken := broken_promise(s):
                return f"{broken}: {s}"
            new = set(self.successors(s)) - seen
            seen |= new
            todo += new
        return None


def put(s: State, label: str, name: Any) -> State:
    return s._replace(**{label: name})


def owners_after(name: Name, marks: Iterable[Mark]) -> list[str]:
    last = {name.owner: 1} | {mark.owner: mark.rows for mark in marks}
    return [owner for owner, rows in last.items() if owner and rows > 0]


def next_change(t: Transaction) -> Transaction:
    return t._replace(change=t.change + 1, step=0, old="")


def is_locked(s: State, own: Transaction, row: str) -> bool:
    return row not in own.locks and any(t and row in t.locks for t in s.transactions)


def unsettled(s: State) -> set[Id]:
    return {mark.claim for mark in (*s.a.marks, *s.b.marks) if not mark.committed}


def broken_promise(s: State) -> str | None:
    for label in "ab":
        name: Name = getattr(s, label)
        rows = [row for row, has in s.rows if has == label]
        if len(rows) > 1:
            return "two rows have one name"
        if not name.marks and name.owner != "".join(rows):
            return "a name that is not pending differs from the rows"
    return None


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_no_two_rows_share_a_name_and_settled_names_equal_the_rows(scenario: str) -> None:
    assert Model(SCENARIOS[scenario], None).violation() is None


@pytest.mark.parametrize("rule", Rule, ids=lambda rule: rule.name.lower())
def test_every_rule_is_needed(rule: Rule) -> None:
    assert any(Model(scenario, rule).violation() for scenario in SCENARIOS.values())
