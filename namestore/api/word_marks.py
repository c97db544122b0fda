"""Finds the punctuation that a reserved word has kept from a list, such as `/acme` or `* acme`."""

import re
from typing import Final

_MARK_OF_LIST: Final = re.compile(
    r"""
      [\t,;|"<\[\]{}] | :(\s|$) | \s=\s        # a table, JSON, YAML, TOML, XML or SQL
    | ^([-*+>•·◦▪‣\u2013\u2014]|\(?\d+[.)])\s  # a bullet or a number
    | ^[•◦▪‣]
    | ^/ | /$                                  # a path
    | \s(//|/\*|--)                            # a comment
    | ^['`\u2018\u201c].+['`\u2019\u201d]$     # quotes
    """,
    re.VERBOSE,
)


def has_mark_of_list(word: str) -> bool:
    """Whether a word has punctuation that belongs to the list from which it was copied."""
    return bool(_MARK_OF_LIST.search(word))
