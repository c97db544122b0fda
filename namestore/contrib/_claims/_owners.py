"""What `owners_of` of Django and of SQLAlchemy share: which columns of a row identify it.

An erasure needs the owners of rows that are about to be deleted. A column has such a value if names
use it in one of the ways in `Use`. A foreign key counts for the row that it refers to. So Marta's
key is among her owners even if she has deleted all her addresses. And an alias that she has written
for her team adds no owner, because the team stays.
"""

import re
from collections.abc import Iterable, Iterator
from enum import IntEnum

from namestore.contrib._claims._rows import spelled

# Databases limit the parameters of a statement.
KEYS_AT_ONCE = 500

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Use(IntEnum):
    """How names use a column. A row's owners are listed in this order."""

    OWNER = 1  # of a name in the column's own row
    REFERRED_OWNER = 2  # of a name in a row that refers to it
    REFERRED_SCOPE = 3  # of such a name; an erasure covers a scope that equals one of its owners


def as_owners(values: Iterable[object], use: Use, prefix: str) -> Iterator[str]:
    """Yields the owners for the values of a column.

    A scope counts only if it is a UUID or has a prefix. A bare scope such as 17 or "news" can be
    the owner of another application's name, which the erasure would release.
    """
    for text in filter(None, map(spelled, values)):
        if use is not Use.REFERRED_SCOPE or prefix or _UUID.fullmatch(text):
            yield prefix + text
