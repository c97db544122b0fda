"""Columns: messages for many calls have one list for each field, with one value for each call."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TypeVar

T = TypeVar("T")


def without(column: Sequence[T], places: Collection[int]) -> Sequence[T]:
    """Returns the values of a column, except those at some positions."""
    if not places:
        return column
    left_out = set(places)
    return [value for place, value in enumerate(column) if place not in left_out]
