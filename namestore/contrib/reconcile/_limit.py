"""Limits how many names a caller's rows can take away, because those rows may be incomplete.

An export can break off, or omit a table or a database. Each omitted row then looks deleted. So by
default, a run may *take away* (release or hand over) only a few names, or one for ten that stay.

That limit applies to all names together, and also to those of each database. Otherwise the file of
eu, with 1,000 names, could release all 100 names of us.
"""

from collections import Counter
from collections.abc import Iterable

from namestore.api.names import counted
from namestore.contrib.reconcile._report import Difference, Kind, database_of
from namestore.errors import InvalidRequest

_ALWAYS_ALLOWED = 10
_KEPT_PER_TAKEN = 10


def default_limit(kept: int) -> int:
    """Returns how many names a run may take away if it keeps so many others."""
    return max(_ALWAYS_ALLOWED, kept // _KEPT_PER_TAKEN)


class Losses:
    """The names that the repairs of one namespace would take away.

    Args:
        prefix: The namespace with its colon, such as "user:".
        taken: The differences whose repairs release a name or hand it over.

    Attributes:
        by_database: Their number for each label. "" has the imported names, which have no database.
    """

    def __init__(self, prefix: str, taken: Iterable[Difference]) -> None:
        self._prefix = prefix
        self.by_database = Counter(map(_losing_database, taken))

    def check_total(self, limit: int) -> None:
        """Raises `InvalidRequest` if more than `limit` names would be taken away."""
        count = self.by_database.total()
        if count > limit:
            raise self._refusal(
                f"{counted(count, 'name')} in {self._prefix} would be released or handed over, and "
                f"the limit is {limit:,}. Check that the rows are complete: no table or database "
                "may be missing"
            )

    def check_database(self, label: str, listed: int) -> None:
        """Raises `InvalidRequest` if a database would lose too many of its `listed` names."""
        count = self.by_database[label]
        limit = default_limit(listed - count)
        if count > limit:
            place = f"the database {label}" if label else "no database"
            raise self._refusal(
                f"{counted(count, 'name')} in {self._prefix} that belong to {place} would be "
                f"released or handed over, and the limit for these is {limit:,}. If the rows are "
                "only those of another database, give its --database, or databases in a call"
            )

    def _refusal(self, reason: str) -> InvalidRequest:
        count = self.by_database.total()
        return InvalidRequest(
            f"nothing was changed, because {reason}. If so many rows are really gone, give "
            f"--release-max {count}, or release_max={count} in a call",
            field="rows",
        )


def _losing_database(difference: Difference) -> str:
    """Returns the recorded database of the owner from whom a repair takes a name."""
    if difference.kind is Kind.WRONG_OWNER and difference.record:
        return difference.record.database
    return database_of(difference)
