"""Checks and converts what a caller passes.

These checks only refuse what cannot be sent. The server checks names, and applies the policy.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import timedelta
from typing import Literal, TypeAlias, TypeVar, cast

from namestore.api.limits import BATCH_REQUESTS_MAX
from namestore.errors import InvalidRequest

_T = TypeVar("_T")


Seconds: TypeAlias = float | timedelta
Ttl: TypeAlias = float | timedelta | Literal["default"]


def seconds_of(duration: object, field: str, *, can_be_zero: bool = True) -> float:
    """Converts a duration to seconds, at most 30 years. Raises `InvalidRequest`."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, (int, float)) and (seconds > 0 or (can_be_zero and seconds == 0)):
        return float(min(seconds, 1e9))
    least = "0 or more" if can_be_zero else "more than 0"
    raise InvalidRequest(
        f"{field} is {duration!r}; give {least} seconds, as a number or a timedelta", field=field
    )


def several(items: Iterable[_T], field: str = "names") -> list[_T]:
    """Returns the items as a list, and refuses one string. The caller's iterator runs here."""
    if isinstance(items, (str, bytes)) or not isinstance(cast("object", items), Iterable):
        raise InvalidRequest(f"{field} is one {type(items).__name__}; give a list", field=field)
    return list(items)


def new_names(names: Iterable[_T], field: str = "names") -> list[_T]:
    """Like `several`, but also refuses a mapping of names to owners, whose owners would be lost."""
    if isinstance(names, Mapping):
        raise InvalidRequest(
            f"{field} is a mapping; give its items(): pairs of a name and its owner, as in "
            '[("user:ann", "account-1")]',
            field=field,
        )
    return several(names, field)


def candidates_of(names: Iterable[str], field: str = "names") -> list[str]:
    """Like `new_names`, for the candidates of a claim, which all have the same owner."""
    if isinstance(names, Mapping):
        raise InvalidRequest(
            f'{field} is a mapping; give a list, as in {field}=["user:ann"], owner="account-1"',
            field=field,
        )
    return several(names, field)


def batches(items: Sequence[_T], size: int = BATCH_REQUESTS_MAX) -> Iterator[Sequence[_T]]:
    """Splits items into parts of at most `size`: by default, as many as one call can have."""
    return (items[start : start + size] for start in range(0, len(items), size))
