"""How forms ask the registry: the nearest node first, and once for all fields of a row.

The claim decides anyway, so an outdated "available" only delays the error until the save.

Invariant: a form reports that another name is in the way only after the leader has confirmed it.
"""

from collections.abc import Callable, Sequence
from itertools import islice
from typing import NamedTuple

from namestore.api.refusals import Refusal
from namestore.client.values.names import CheckResult
from namestore.contrib._claims._options import current_options
from namestore.contrib.django._connections import ClaimingConnection, client, database_names

_OF_THE_POLICY = (Refusal.INVALID_BY_POLICY, Refusal.RESERVED_WORD)

# For each value of a question, why the row could not have it; None if it could.
Refusals = list[CheckResult | None]


class Question(NamedTuple):
    """Whether a row could have some values in one column.

    Attributes:
        using: The alias of the row's database.
        owner: The row's owner.
        names: The names to check. Empty: the registry is not needed.
        judge: Turns the results for `names` into the refusals.
    """

    using: str
    owner: str
    names: Sequence[str]
    judge: Callable[[Sequence[CheckResult]], Refusals]


def ask_leader(questions: Sequence[Question]) -> list[Refusals]:
    """Returns answers that are up to date."""
    return _ask(questions, lambda using, *others: ClaimingConnection(using).check(*others))


def ask_nearest(questions: Sequence[Question]) -> list[Refusals]:
    """Answers questions at the nearest node. The leader confirms the names that seem taken."""

    def check(using: str, names: Sequence[str], owner: str, _: object) -> list[CheckResult]:
        override, label = current_options().override, database_names().get(using, "")
        return client().check_many(names, owner, database=label, override=override, stale=True)

    answers = dict(enumerate(_ask(questions, check)))
    doubts = [
        place
        for place, refusals in answers.items()
        if any(each is not None and each.refusal not in _OF_THE_POLICY for each in refusals)
    ]
    answers.update(zip(doubts, ask_leader([questions[place] for place in doubts]), strict=True))
    return list(answers.values())


def _ask(questions: Sequence[Question], check: Callable[..., list[CheckResult]]) -> list[Refusals]:
    """Calls `check` once for each owner, for all of that owner's questions.

    `check` takes an alias, and then the arguments of `ClaimingConnection.check`.
    """
    groups: dict[tuple[str, str], tuple[list[str], list[int]]] = {}
    for each in questions:
        if each.names:
            names, firsts = groups.setdefault((each.using, each.owner), ([], []))
            firsts.append(len(names))
            names += each.names
    results = {
        (using, owner): iter(check(using, names, owner, firsts))
        for (using, owner), (names, firsts) in groups.items()
    }
    return [
        each.judge([*islice(results.get((each.using, each.owner), ()), len(each.names))])
        for each in questions
    ]
