"""The table of refusals: why a name is not granted, and how to say so to a user.

The clients, the command line, HTTP and the console all take their texts from here.

Invariant: a message names neither the holder nor any other registered name.
"""

from collections.abc import Sequence
from enum import StrEnum
from typing import Self

# The message for a name without a refusal of its own, in an all-or-nothing request that failed.
NOT_TRIED = "This name was not registered, because another name in the request was refused."
# Why an erasure often finds no owner.
OWNERS_HAVE_PREFIXES = "protect and MongoDB put a prefix before an id, as in eu.users.17 and int:17"


class Refusal(StrEnum):
    """Why a name was not granted. `OTHER`: a reason that this version does not know.

    The value of each member is its name, as in `records.proto`.

    Attributes:
        message: A sentence for the user who asked for the name. A result can have a more exact one.
        another_name_helps: False if every other name in the namespace would be refused too.
    """

    TAKEN = "TAKEN", "This name is already taken."
    RESERVED_WORD = "RESERVED_WORD", "This name is reserved."
    CONFUSABLE = "CONFUSABLE", "This name is too similar to an existing name."
    EXCLUDED = "EXCLUDED", "This name is already in use."
    HELD_BACK = "HELD_BACK", "This name was in use recently and is not available yet."
    OWNER_LIMIT = "OWNER_LIMIT", "The maximum number of names per owner has been reached.", False
    NAMESPACE_FULL = "NAMESPACE_FULL", "The maximum number of names has been reached.", False
    INVALID_BY_POLICY = "INVALID_BY_POLICY", "This name is not allowed."
    OTHER = "OTHER", "This name is not available."

    message: str
    another_name_helps: bool

    def __new__(cls, name: str, message: str = "", another_name_helps: bool = True) -> Self:
        """Creates a member from its row. Afterwards, `Refusal(name)` returns that member."""
        member = str.__new__(cls, name)
        member._value_, member.message = name, message
        member.another_name_helps = another_name_helps
        return member


def sentence(finding: str) -> str:
    """Returns a finding of a policy as a message, with a capital letter and a full stop."""
    return f"{finding[:1].upper()}{finding[1:]}."


def deciding_place(results: Sequence[tuple[bool, Refusal | None]]) -> int:
    """Returns the place of the result that answers for several names that depend on each other.

    That is the first granted name. Otherwise it is a limit, which no other name avoids, or else the
    first refusal.

    Args:
        results: For each name, whether it was granted, and its refusal.
    """
    ranks = [
        (not granted, refusal is None, refusal is None or refusal.another_name_helps)
        for granted, refusal in results
    ]
    return ranks.index(min(ranks))
