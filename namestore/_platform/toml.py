"""Parses the TOML that people write, and quickly refuses what would overwhelm the parser."""

import re
import tomllib
from contextlib import suppress
from typing import Any, Final

# The work of tomllib grows with the square of the parts of a key, such as a.b.c. This matches a key
# with more than 16 parts, and the start of one with more parts than a word or a domain can have.
_KEY_PART: Final = r"""(?:\.[ \t]*+(?:[\w-]++|"(?:[^"\\]|\\.)*+"|'[^']*+')[ \t]*+)"""
_ENDLESS_KEY: Final = re.compile(rf"{_KEY_PART}{{16}}(?:[=\]]|{_KEY_PART}{{112}})")


def parse_toml(text: str) -> dict[str, Any]:
    """Raises `ValueError` if the text is not TOML, or is nested too deeply."""
    if not _ENDLESS_KEY.search(text):
        with suppress(RecursionError):
            return tomllib.loads(text)
    raise ValueError("its values are nested too deeply")
