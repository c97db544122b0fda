"""A model of the claim protocol (docs/claims.md), explored in every interleaving.

Transactions in the databases "eu" and "us" sign up, rename, delete and move rows. They also take
rows out of their condition and back, move names between columns, and use options. Each can stop at
any step and roll back, wholly or to a savepoint. A call to the registry can arrive after its caller
gave up. Any number of sweepers run, and their calls can be delayed without limit. So can
the settle of a sign-up. The claims for the columns of a row can share one call.

The protocol keeps its promises in all states, and breaks one as soon as any rule is dropped.
"""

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
    CLAIM_A_COPY_WITH_THE_DATABASE_OF_ITS_ORIGINAL = auto()
    DELETE_THE_ORIGINAL_ONLY_AFTER_THE_COPY_HAS_COMMITTED = auto()
    LOCK_THE_COPY_BEFORE_DELETING_THE_ORIGINAL = auto()
    CLAIM_WHEN_ONLY_THE_CONDITION_CHANGES = auto()
    READ_THE_CONDITION_FROM_THE_LOCKED_ROW = auto()
    A_NAME_LEAVES_ITS_COLUMN_BEFORE_IT_ENTERS_ANOTHER = auto()
    AN_OVERRIDE_NEVER_PASSES_A_ROW = auto()
    KEEP_THE_OPTIONS_WITH_THE_CLAIM = auto()
    GRANT_ALL_CLAIMS_OF_A_CALL_OR_NONE = auto()
    RECORD_EVERY_ROW_THAT_SHARES_A_NAME = auto()


# A row outside its condition has its value in upper case. These changes write only the condition.
LEAVE, ENTER = "leave", "enter"
OVERRIDE, SKIP_HOLD_BACK, SKIP_REDIRECT = "override", "skip_hold_back", "skip_redirect"


class Change(NamedTuple):
    """Gives a row a name, or deletes it (""). A row is its database and its owner, as in "eu1".

    A move is two transactions: one inserts a `copy_of` a row, and one deletes it as `moved_to`.
    "eu1'" is the second column of "eu1". The registry cannot tell the two apart. A change
    `with_next` shares its call and its savepoint with the next one.
    """

    row: str
    name: str
    copy_of: str = ""
    moved_to: str = ""
    option: str = ""
    with_next: bool = False


class Scenario(NamedTuple):
    """The values of the rows at first, the transactions, and whether names are held back."""

    rows: dict[str, str]
    transactions: list[list[Change]]
    holds_back: bool = False


MOVE = [Change("eu1", "", moved_to="us1")], [Change("us1", "a", copy_of="eu1")]
TWO_NAMES = [Change("eu1", "a", with_next=True), Change("eu1'", "b")]
RIVALS = Scenario({}, [TWO_NAMES, [Change("us3", "b", with_next=True), Change("us3'", "a")]])
SCENARIOS = {
    "adopted rows give up their shared name, and sign-up": Scenario(
        {"eu1": "a", "us2": "a"}, [[Change("eu1", "b")], [Change("us2", "")], [Change("eu3", "a")]]
    ),
    "an adopted row leaves its shared name, and returns": Scenario(
        {"eu1": "a", "eu2": "a"},
        [[Change("eu1", LEAVE), Change("eu1", ENTER)], [Change("eu2", "")]],
    ),
    "two sign-ups with the same two names": RIVALS,
    "sign-up with two names, deletion before its settle, and sign-up": Scenario(
        {},
        [TWO_NAMES, [Change("eu1", "", with_next=True), Change("eu1'", "")], [Change("us3", "b")]],
    ),
    "three sign-ups": Scenario(
        {}, [[Change("eu1", "a")], [Change("eu2", "a")], [Change("us3", "a")]]
    ),
    "rename and back": Scenario(
        {"eu1": "a"}, [[Change("eu1", "b")], [Change("eu1", "a")], [Change("us3", "a")]]
    ),
    "rename and back in one transaction": Scenario(
        {"eu1": "a"}, [[Change("eu1", "b"), Change("eu1", "a")], [Change("us3", "a")]]
    ),
    "rename and delete of one row": Scenario(
        {"eu1": "a"}, [[Change("eu1", "b")], [Change("eu1", "")], [Change("us3", "b")]]
    ),
    "delete and two sign-ups": Scenario(
        {"eu1": "a"}, [[Change("eu1", "")], [Change("eu2", "a")], [Change("us3", "a")]]
    ),
    "sign-up, delete and sign-up in one transaction": Scenario(
        {}, [[Change("eu1", "a"), Change("eu1", ""), Change("eu2", "a")]]
    ),
    "move and sign-up": Scenario({"eu1": "a"}, [*MOVE, [Change("eu2", "a")]]),
    "move and deletion of the copy": Scenario({"eu1": "a"}, [*MOVE, [Change("us1", "")]]),
    "move and rename of the original": Scenario({"eu1": "a"}, [*MOVE, [Change("eu1", "b")]]),
    "unfinished move, repeated in both directions": Scenario(
        {"eu1": "a", "us1": "a"}, [MOVE[0], [Change("us1", "", moved_to="eu1")]]
    ),
    "deactivation and rename": Scenario(
        {"eu1": "a"}, [[Change("eu1", LEAVE)], [Change("eu1", "b")]]
    ),
    "reactivation and sign-up": Scenario(
        {"eu1": "A"}, [[Change("eu1", ENTER)], [Change("us3", "a")]]
    ),
    "anonymising and sign-up": Scenario(
        {"eu1": "a"}, [[Change("eu1", "B")], [Change("us3", "a", option=OVERRIDE)]], holds_back=True
    ),
    "merge and sign-up": Scenario(
        {"eu1": "a", "eu2": "b"},
        [[Change("eu1", ""), Change("eu2", "a", option=OVERRIDE)], [Change("us3", "a")]],
        holds_back=True,
    ),
    "rename without a hold-back, and sign-up": Scenario(
        {"eu1": "a"},
        [[Change("eu1", "b", option=SKIP_HOLD_BACK)], [Change("eu2", "a")]],
        holds_back=True,
    ),
    "rename without a redirect, and back": Scenario(
        {"eu1": "a"},
        [[Change("eu1", "b", option=SKIP_REDIRECT)], [Change("eu1", "a")]],
        holds_back=True,
    ),
    "a name changes its column, and sign-up": Scenario(
        {"eu1": "a", "eu1'": "b"},
        [[Change("eu1'", "", with_next=True), Change("eu1", "b")], [Change("us3", "b")]],
    ),
    "two columns want one name": Scenario({"eu1'": "b"}, [[Change("eu1", "b")]]),
    "two columns swap their names": Scenario(
        {"eu1": "a", "eu1'": "b"},
        [
            [
                Change("eu1", "", with_next=True),
                Change("eu1'", "a", with_next=True),
                Change("eu1", "b"),
            ]
        ],
    ),
}

Id = tuple[int, int]  # of a claim: the transaction, and the position of its change
Call = tuple[tuple[Id, str, str], ...]  # claims, each with its old and its new name


class Left(NamedTuple):
    """What remains of a name: the owner for whom it is held back, and where it redirects to."""

    owner: str = ""
    redirect: str = ""


class Mark(NamedTuple):
    """A claim on a name: a row takes the name (+1), gives it up (-1), or is a copy (0)."""

    claim: Id
    row: str
    rows: int
    copy_of: str = ""
    committed: bool = False
    left: Left = Left()


class Name(NamedTuple):
    """A name in the registry. It is pending while it has marks."""

    rows: frozenset[str] = frozenset()  # without the marks
    marks: tuple[Mark, ...] = ()
    left: Left = Left()


class Transaction(NamedTuple):
    change: int = 0
    step: int = 0
    old: str = ""
    new: str = ""
    ids: frozenset[Id] = frozenset()
    writes: tuple[tuple[str, str], ...] = ()
    locks: frozenset[str] = frozenset()
    ends: tuple[tuple[str, Left], ...] = ()
    call: Call = ()  # the claims that are written, and share the call of the present change


class State(NamedTuple):
    a: Name
    b: Name
    rows: frozenset[tuple[str, str]]  # with their names
    transactions: tuple[Transaction | None, ...]  # None: ended
    ids: frozenset[Id] = frozenset()  # committed in the table of claims
    late_claims: frozenset[Call] = frozenset()
    late_settles: frozenset[tuple[Id, bool]] = frozenset()  # with "committed"
    lost_a_lock: bool = False  # that of an original, while its copy was not committed
    ends: frozenset[tuple[str, Left]] = (
        frozenset()
    )  # what the last commit wanted to leave of a name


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

    def left(self, claim: Id, new: str, option: str) -> Left:
        if not self.scenario.holds_back or option == SKIP_HOLD_BACK:
            return Left()
        return Left(self.change(claim).row[2], "" if option == SKIP_REDIRECT else new)

    # -- the registry ----------------------------------------------------------------------------

    def claim_all(self, s: State, call: Call, follows: frozenset[Id]) -> tuple[State, bool]:
        """The rpc Claim. False: refused."""
        marked = s
        for claim, old, new in call:
            if (granted := self.claim(marked, claim, old, new, follows)) is None:
                return s if Rule.GRANT_ALL_CLAIMS_OF_A_CALL_OR_NONE in self.rules else marked, False
            marked, follows = granted, follows | {claim}
        return marked, True

    def claim(
        self, s: State, claim: Id, old: str, new: str, follows: frozenset[Id]
    ) -> State | None:
        """One claim of a call. None: refused."""
        row, _, copy_of, _, option, _ = self.change(claim)
        row = row[:3]
        if Rule.CLAIM_A_COPY_WITH_THE_DATABASE_OF_ITS_ORIGINAL not in self.rules:
            copy_of = ""
        if new:
            name: Name = getattr(s, new)
            keeps = new == old and is_known(row, name)
            may_commit = [m for m in name.marks if m.rows >= 0 or m.committed or m.claim in follows]
            rows = rows_after(name, may_commit)
            if (
                Rule.A_NAME_LEAVES_ITS_COLUMN_BEFORE_IT_ENTERS_ANOTHER not in self.rules
                and not copy_of
            ):
                rows -= {row}
            if Rule.AN_OVERRIDE_NEVER_PASSES_A_ROW not in self.rules and option == OVERRIDE:
                rows = set()
            if any(not keeps or each[2:] != row[2:] for each in rows) or (copy_of and row in rows):
                return None
            left = may_commit[-1].left if may_commit else name.left
            if option != OVERRIDE and not keeps and left.owner not in ("", row[2]):
                return None
            mark = Mark(claim, row, int(not keeps), copy_of)
            s = put(s, new, name._replace(marks=(*name.marks, mark)))
        if old and old != new:
            name = getattr(s, old)
            if Rule.THE_OLD_NAME_STAYS_UNTIL_THE_COMMIT not in self.rules:
                return put(s, old, Name())
            if is_known(row, name):
                # Otherwise only the worker has the options, and a sweeper settles without them.
                kept = option if Rule.KEEP_THE_OPTIONS_WITH_THE_CLAIM in self.rules else ""
                mark = Mark(claim, row, -1, left=self.left(claim, new, kept))
                s = put(s, old, name._replace(marks=(*name.marks, mark)))
        return s

    def settle(self, s: State, claim: Id, committed: bool) -> State:
        """The rpc Settle."""
        new = self.change(claim).name
        is_conditional = Rule.SETTLING_IS_CONDITIONAL_ON_THE_CLAIM in self.rules
        if not is_conditional and new in ("a", "b") and not committed and claim not in unsettled(s):
            return put(s, new, Name())
        for local_part in "ab":
            name: Name = getattr(s, local_part)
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
                s = put(s, local_part, name._replace(marks=marks))
            else:
                left = marks[-1].left if marks else name.left
                s = put(s, local_part, Name(frozenset(rows_after(name, marks)), left=left))
        return s

    # -- a transaction: each step yields the states after it, and the transaction -----------------

    def read(self, s: State, t: Transaction, claim: Id) -> Iterator[tuple[State, Transaction]]:
        change = self.change(claim)
        if Rule.READ_THE_OLD_NAME_UNDER_THE_LOCK_OF_THE_ROW in self.rules:
            if is_locked(s, t, change.row):
                return
            t = t._replace(locks=t.locks | {change.row[:3]})
        stored = dict([*s.rows, *t.writes]).get(change.row, "")
        if Rule.READ_THE_CONDITION_FROM_THE_LOCKED_ROW not in self.rules:  # but from the instance
            was_outside = self.scenario.rows.get(change.row, "").isupper()
            stored = stored.upper() if was_outside else stored.lower()
        old, new = name_of(stored), name_of(written(stored, change))
        if change.name in (LEAVE, ENTER):
            new = new if Rule.CLAIM_WHEN_ONLY_THE_CONDITION_CHANGES in self.rules else old
        if change.copy_of:
            if not old and (mover := s.transactions[claim[0] - 1]) and mover.old == new:
                yield s, t._replace(old=new, new=new, step=1)
        elif old != new or t.call:
            yield s, t._replace(old=old, new=new, step=1)
        else:  # it needs no claim
            yield s, next_change(t) if stored == written(stored, change) else t._replace(step=3)

    def may_go_on(self, s: State, t: Transaction, claim: Id) -> bool:
        """Whether a move has seen the copy. It keeps no lock on it."""
        copy = self.change(claim).moved_to
        if not copy or t.step != 1:
            return True
        if Rule.LOCK_THE_COPY_BEFORE_DELETING_THE_ORIGINAL in self.rules and is_locked(s, t, copy):
            return False
        waits = Rule.DELETE_THE_ORIGINAL_ONLY_AFTER_THE_COPY_HAS_COMMITTED in self.rules
        return copy in dict(s.rows) or not waits

    def insert_id(self, s: State, t: Transaction, claim: Id) -> Iterator[tuple[State, Transaction]]:
        yield s, t._replace(ids=t.ids | {claim}, step=t.step + 1)

    def call_claim(
        self, s: State, t: Transaction, claim: Id
    ) -> Iterator[tuple[State, Transaction]]:
        call = (*t.call, (claim, t.old, t.new))
        if self.change(claim).with_next:  # no other transaction sees that it writes first
            yield s, t._replace(step=t.step + 1, call=call)
            return
        follows = frozenset(unsettled(s))
        if Rule.FOLLOW_ONLY_VISIBLE_CLAIMS in self.rules:
            follows = t.ids | {id_ for id_ in s.ids if self.database(id_) == self.database(claim)}
        answered, is_granted = self.claim_all(s, call, follows)
        if is_granted:
            yield answered, t._replace(step=t.step + 1)
        elif answered != s:
            yield answered, self.rolled_back_to_savepoint(t, claim)
        gave_up = s._replace(late_claims=s.late_claims | {call})
        yield gave_up, self.rolled_back_to_savepoint(t, claim)

    def write(self, s: State, t: Transaction, claim: Id) -> Iterator[tuple[State, Transaction]]:
        change = self.change(claim)
        if not is_locked(s, t, change.row):
            value = written(dict([*s.rows, *t.writes]).get(change.row, ""), change)
            done = t._replace(
                writes=(*t.writes, (change.row, value)), locks=t.locks | {change.row[:3]}
            )
            if t.old and self.scenario.holds_back:
                done = done._replace(
                    ends=(*t.ends, (t.old, self.left(claim, t.new, change.option)))
                )
            yield s, next_change(done if change.with_next else done._replace(call=()))
        if not change.with_next:
            yield s, self.rolled_back_to_savepoint(t, claim)

    def rolled_back_to_savepoint(self, t: Transaction, claim: Id) -> Transaction:
        if Rule.KEEP_THE_ID_AND_THE_ROW_IN_ONE_SAVEPOINT in self.rules:
            t = t._replace(ids=t.ids - {claim, *(each[0] for each in t.call)})
        return next_change(t._replace(writes=t.writes[: len(t.writes) - len(t.call)], call=()))

    def transaction(self, s: State, index: int, t: Transaction) -> Iterator[State]:
        def having(s: State, t: Transaction | None) -> State:
            return s._replace(
                transactions=(*s.transactions[:index], t, *s.transactions[index + 1 :])
            )

        changes = self.scenario.transactions[index]
        is_copying = changes == MOVE[0] and (copier := s.transactions[index + 1]) and copier.locks
        # It rolls back, or its process dies.
        yield having(s._replace(lost_a_lock=s.lost_a_lock or bool(is_copying)), None)
        if t.change == len(changes):
            rows = frozenset(row for row in dict([*s.rows, *t.writes]).items() if row[1])
            ends = frozenset(dict([*s.ends, *t.ends]).items())
            yield having(s._replace(rows=rows, ids=s.ids | t.ids, ends=ends), None)
        elif self.may_go_on(s, t, (index, t.change)):
            for after in self.steps[t.step](s, t, (index, t.change)):
                yield having(*after)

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
            yield self.claim_all(arrived, late, frozenset())[0]
        for call in s.late_settles:
            yield self.settle(s._replace(late_settles=s.late_settles - {call}), *call)
        if Rule.PENDING_NAMES_NEVER_EXPIRE not in self.rules:
            for claim in unsettled(s):
                yield self.settle(s, claim, False)

    def violation(self) -> str | None:
        """Explores all states. Returns the first broken promise."""
        rows = frozenset(self.scenario.rows.items())
        adopted = rows
        if Rule.RECORD_EVERY_ROW_THAT_SHARES_A_NAME not in self.rules:
            adopted = frozenset(row for row in rows if row[0][2] == min(rows_with(rows, row[1]))[2])
        first = State(
            Name(rows_with(adopted, "a")),
            Name(rows_with(adopted, "b")),
            rows,
            (Transaction(),) * len(self.scenario.transactions),
        )
        seen, todo = {first}, [first]
        while todo:
            s = todo.pop()
            if broken := broken_promise(s, self.scenario):
                return f"{broken}: {s}"
            new = set(self.successors(s)) - seen
            seen |= new
            todo += new
        return None


def put(s: State, local_part: str, name: Any) -> State:
    return s._replace(**{local_part: name})


def rows_with(rows: Iterable[tuple[str, str]], local_part: str) -> frozenset[str]:
    return frozenset(row[:3] for row, has in rows if has == local_part)


def is_known(row: str, name: Name) -> bool:
    """Whether the row's owner has a part in the name."""
    return any(each[2:] == row[2:] for each in (*name.rows, *(mark.row for mark in name.marks)))


def rows_after(name: Name, marks: Iterable[Mark]) -> set[str]:
    rows, known = set(name.rows), set(name.rows)
    for mark in marks:
        if mark.rows <= 0 and (mark.copy_of or mark.row) not in known:  # a replica of the row
            rows = {each for each in rows if each[2:] != mark.row[2:]}
        touched = {mark.row, mark.copy_of} - {""}
        rows = rows - touched if mark.rows < 0 else rows | touched
        known |= touched
    return rows


def next_change(t: Transaction) -> Transaction:
    return t._replace(change=t.change + 1, step=0, old="", new="")


def is_locked(s: State, own: Transaction, row: str) -> bool:
    return row[:3] not in own.locks and any(t and row[:3] in t.locks for t in s.transactions)


def written(stored: str, change: Change) -> str:
    """The value of a row after a change. A rename keeps a row outside its condition."""
    if change.name in (LEAVE, ENTER):
        return stored.upper() if change.name == LEAVE else stored.lower()
    return change.name.upper() if stored.isupper() else change.name


def name_of(value: str) -> str:
    return value if value.islower() else ""


def unsettled(s: State) -> set[Id]:
    return {mark.claim for mark in (*s.a.marks, *s.b.marks) if not mark.committed}


def broken_promise(s: State, scenario: Scenario) -> str | None:
    for local_part in "ab":
        name: Name = getattr(s, local_part)
        rows = rows_with(s.rows, local_part)
        are_adopted = all(scenario.rows.get(row) == has for row, has in s.rows if has == local_part)
        if len({row[2:] for row, has in s.rows if has == local_part}) > 1 and not are_adopted:
            return "two owners or columns have one name"
        if not (name.marks or rows) and name.left != dict(s.ends).get(local_part, Left()):
            return "a name has not ended as its options say"
        # After a lost lock, the registry may remember an original that is gone. Reconciling helps.
        if not name.marks and name.rows != rows and not (s.lost_a_lock and name.rows > rows):
            return "a name that is not pending differs from the rows"
    if scenario is RIVALS and len({mark.row for mark in (*s.a.marks, *s.b.marks)}) > 1:
        return "each of two sign-ups has one of the two names"
    changes = [change for changes in scenario.transactions for change in changes]
    if scenario.rows and not s.rows and all(each.name or each.moved_to for each in changes):
        return "a move has lost its row"
    return None


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_no_two_owners_share_a_name_and_settled_names_equal_the_rows(scenario: str) -> None:
    assert Model(SCENARIOS[scenario], None).violation() is None


@pytest.mark.full
@pytest.mark.parametrize("rule", Rule, ids=lambda rule: rule.name.lower())
def test_every_rule_is_needed(rule: Rule) -> None:
    assert any(Model(scenario, rule).violation() for scenario in SCENARIOS.values())
