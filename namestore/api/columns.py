"""Columns: messages for many calls have one list for each field, with one value for each call."""

from collections.abc import Collection, Sequence
from typing import Any


def without[T](column: Sequence[T], places: Collection[int]) -> Sequence[T]:
    """Returns the values of a column, except those at some positions."""
    if not places:
        return column
    left_out = set(places)
    return [value for place, value in enumerate(column) if place not in left_out]


def ttl_fields(ttl_ms: int) -> dict[str, Any]:
    """Returns the fields of a RegisterRequest for a value of the column `ttls_ms`."""
    if ttl_ms <= 0:
        return {"default_ttl": ttl_ms == 0}
    return {"ttl": {"seconds": ttl_ms // 1000, "nanos": ttl_ms % 1000 * 1_000_000}}
