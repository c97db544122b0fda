"""How forms ask the registry: the nearest node first, and once for all fields of a row.

The claim decides anyway, so an outdated "available" only delays the error until the save.

Invariant: a form reports that another name is in the way only after the leader has confirmed it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice
from typing import NamedTuple

from namestore.claims._options import current_options
from namestore.client.values import CheckResult, Refusal
from namestore.contrib.django.connections import Database, client

_OF_THE_POLICY = (Refusal.INVALID_BY_POLICY, Refusal.RESERVED_WORD)

# For each label of a question, why the row could not have it; None if it could.
Refusals = list[CheckResult | None]


class Question(NamedTuple):
    """Whether a row could have some labels in one column.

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


def ask_leader(question: Question) -> Refusals:
    """Returns an answer that is up to date."""
    using, owner, names, judge = question
    return judge(Database(using).check(names, owner) if names else ())


def ask_nearest(questions: Sequence[Question]) -> list[Refusals]:
    """Answers questions with one call for each owner, unless a name seems to be taken."""
    results = {}
    for owner in dict.fromkeys(each.owner for each in questions):
        names = [name for each in questions if each.owner == owner for name in each.names]
        override = current_options().override
        found = client().check_many(names, owner, override=override, stale=True) if names else ()
        results[owner] = iter(found)
    answers = []
    for question in questions:
        refusals = question.judge([*islice(results[question.owner], len(question.names))])
        is_sure = all(each is None or each.refusal in _OF_THE_POLICY for each in refusals)
        answers.append(refusals if is_sure else ask_leader(question))
    return answers
