"""Moves a row of Django that has no dependent rows. `protect/test_moves.py` runs the guide."""

from copy import copy
from typing import Any

from namestore.contrib.django import name_options


def save_copy(row: Any, to: str, from_database: str = "eu") -> Any:
    copied = copy(row)
    with name_options(from_database=from_database):
        copied.save(using=to, force_insert=True)
    return copied


def move(row: Any, to: str, from_database: str = "eu") -> None:
    save_copy(row, to, from_database)
    row.delete()
