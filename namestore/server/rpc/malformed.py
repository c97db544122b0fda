"""Answers a name whose local part no policy can allow, such as an empty one.

Visitors type local parts, so a malformed one is refused like any name that a policy does not allow,
and the other names of the request are decided. A wrong namespace is the programmer's mistake, and
stays an error.

Invariant: a malformed name never becomes part of a command.
"""

from collections.abc import Iterable, Mapping

from namestore.api.names import is_about_local_part
from namestore.errors import InvalidName
from namestore.policy import PolicyReason, details_in
from namestore.server.core.values import Outcome, Verdict
from namestore.server.policy.judge import PolicyRefusal
from namestore.server.rpc.responses import RefusedByPolicy, Result, Results

# The messages of the errors are for programmers. These are for the visitor.
_FINDINGS = {
    PolicyReason.EMPTY: "this name is empty",
    PolicyReason.TOO_LONG: "this name is too long",
    PolicyReason.FORBIDDEN_CHARACTER: "this name contains a character that is not allowed",
}
# No state has decided these answers, so their revision is 0.
_NOT_TRIED = Outcome(Verdict.NOT_TRIED, 0)


def as_refusal(error: InvalidName) -> RefusedByPolicy:
    """Converts the error for a text that cannot be a name to the refusal that Check gives."""
    reason = PolicyReason(error.metadata.get("policy_reason", PolicyReason.BAD_FORM))
    finding = _FINDINGS.get(reason, error.message)
    return RefusedByPolicy(PolicyRefusal(reason, finding, details=details_in(error.metadata)), 0)


def refuse_or_raise(error: InvalidName) -> RefusedByPolicy:
    """Returns the refusal of a malformed local part. Raises the error for a wrong namespace."""
    if not is_about_local_part(error):
        raise error
    return as_refusal(error)


def in_order(count: int, refused: Mapping[int, Result], decided: Iterable[Result] = ()) -> Results:
    """Returns a result for each of the `count` names or claims of a request.

    Args:
        count: The number of results.
        refused: The refusals of the malformed names, by position.
        decided: The results of the other names. Empty: they were not tried.
    """
    others = iter(decided)
    return [refused.get(place) or next(others, _NOT_TRIED) for place in range(count)]
