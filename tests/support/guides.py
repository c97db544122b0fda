"""Gives tests the code that the guides show."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

GUIDES = Path(__file__).parents[2] / "docs/guides"


def code_in(guide: str, word: str) -> str:
    """Returns the only block of Python in a guide that contains a word."""
    blocks = re.findall("(?s)```python(.*?)```", (GUIDES / guide).read_text())
    (code,) = (each for each in blocks if word in each)
    return str(code)


def settings_in(guide: str, name: str) -> dict[str, Any]:
    """Returns a setting of Django as a guide shows it."""
    found: dict[str, Any] = {}
    exec(code_in(guide, name), found)  # noqa: S102  (ours)
    return {name: found[name]}
