"""Orders the claims of one write, so that a name can move between the columns of a row.

Invariant: a column takes the name of another one only after that has given it up in the same
transaction. The name is pending in between, so no other row can take it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from namestore.errors import NameRefused
from namestore.rpc.refusals import Refusal


class Renaming(NamedTuple):
    """What a write does to the name in one column. With neither name, it changes nothing.

    Attributes:
        namespace: The column's namespace.
        old: The name that the column gives up.
        new: Its candidates.
        claim: Calls `Claims.change` with `old` and `new`. Returns the granted value, or raises
            `NameRefused`.
    """

    namespace: str
    old: str | None
    new: Sequence[str]
    claim: Callable[[str | None, Sequence[str]], str | None]


def claim_columns(renamings: Sequence[Renaming]) -> list[str | None]:
    """Claims the names of a row's columns. Returns the granted value for each.

    Only the registry knows which spellings are one name. So a column whose name is taken tries
    again after the others, if one of them may be giving that name up.

    Raises:
        NameRefused: The caller must roll back all claims of the write.
    """
    granted: list[str | None] = [None] * len(renamings)
    changes = ((place, each) for place, each in enumerate(renamings) if each.old or each.new)
    waiting = dict(sorted(changes, key=lambda change: bool(change[1].new)))
    while waiting:
        count = len(waiting)
        for place, own in list(waiting.items()):
            try:
                granted[place] = own.claim(own.old, own.new)
                del waiting[place]
            except NameRefused as error:
                others = (each for other, each in waiting.items() if other != place)
                may_help = any(each.old and each.namespace == own.namespace for each in others)
                if error.refusal is not Refusal.TAKEN or not may_help:
                    raise
        if len(waiting) == count:  # they may be swapping their names
            for place, own in waiting.items():
                if own.old:
                    own.claim(own.old, ())
                    waiting[place] = own._replace(old=None)
    return granted
