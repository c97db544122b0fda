"""How the values of a row become a name and an owner.

Applications on different frameworks can share a namespace, so every layer uses these functions.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum
from typing import Any

from namestore.errors import ConfigError

# The values of a row: its name, its owner and, if the name has one, its scope.
Values = Sequence[Any]

_ESCAPES = str.maketrans({"%": "%25", "/": "%2F"})


def spelled(value: object) -> str:
    """Returns the text for an owner or a scope. It is empty for None."""
    if isinstance(value, Enum):
        value = value.value
    return "" if value is None else str(value)


def scope_prefix(scope: object) -> str:
    """Returns the part of a label for a scope, with its slash. docs/policies.md has the rule."""
    return f"{spelled(scope).translate(_ESCAPES) or '%'}/"


def check_written(column: str, claimed: Values, stored: Values | None) -> None:
    """Compares a row that was just written with the values for which its name was claimed.

    Raises:
        ConfigError: The row differs or is missing. The caller must roll the write back.
    """
    wanted = [*map(spelled, claimed)]
    found = None if stored is None else [*map(spelled, stored)]
    if found != wanted:
        raise ConfigError(
            f"{column} and its owner or scope were claimed as {wanted}, but the database has "
            f"{found or 'no row'}; a type, a trigger or a hook changes them, so assign the final "
            "values before saving"
        )


def shared_owner_warning(owner: str) -> str:
    """Returns the warning for an owner that is neither unique nor a reference to another row."""
    return (
        f"the owner {owner!r} is not unique, so a copy of a row would share it with the original; "
        "add unique=True, and give each copy a new value"
    )
