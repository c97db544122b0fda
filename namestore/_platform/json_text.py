"""Parses JSON that comes from another program, and refuses values that are nested too deeply.

Python reads tens of thousands of levels. An error message that shows such a value takes quadratic
time, during which no other thread runs. One request of 1 MB could freeze a node for seconds.
"""

import json
from collections.abc import Callable
from typing import Any, Final

# The levels of objects and lists, including the outermost. No valid input comes near this.
DEPTH_MAX: Final = 32
_TOO_DEEP: Final = f"its JSON is nested more than {DEPTH_MAX} levels deep"


def parse_json(
    text: str | bytes, make_object: Callable[[list[tuple[str, Any]]], dict[str, Any]] | None = None
) -> Any:
    """Raises `ValueError` if the text is not JSON, or is nested more than `DEPTH_MAX` levels deep.

    `make_object` gets the members of each object, before their depth is checked.
    """
    try:
        value = json.loads(text, object_pairs_hook=make_object)
    except RecursionError:
        raise ValueError(_TOO_DEEP) from None
    level = [value] if isinstance(value, (dict, list)) else []
    for _ in range(DEPTH_MAX):
        level = [
            member
            for container in level
            for member in (container.values() if isinstance(container, dict) else container)
            if isinstance(member, (dict, list))
        ]
        if not level:
            return value
    raise ValueError(_TOO_DEEP)
