"""Says when a row could not be recorded because its owner has the name in another database, too.

A dump, or a fixture that gives each database the account admin, leaves one owner with the same name
in eu and us. We call both rows *copies*. The record must list both databases. If it lists only eu,
deleting the row there frees the name that the row in us still has.

Adopting a row does not add a database to its owner's record. Only a correction of a settled record
does, and a record has room for two databases of an owner. So a run cannot always record a copy.

Invariant: a run that has read a row, and has not recorded it, reports that row.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from namestore.client.values.names import NameRecord
from namestore.contrib.reconcile._report import Difference, Kind, databases_of_owner
from namestore.contrib.reconcile._source import SourceRow

# A record has `database` and `moving_from`. It can list a sharer in further databases, but keeps
# only two of them when the name passes to that sharer.
DATABASES_PER_OWNER: Final = 2


def lacks_database(record: NameRecord, row: SourceRow) -> bool:
    """Returns True if a row's database is known, and a record does not list it for that owner."""
    return bool(row.database) and row.database not in databases_of_owner(record, row.owner)


def third_copies(
    rows: Collection[SourceRow], record: NameRecord | None, listed: list[str]
) -> list[Difference]:
    """Returns a difference for each of one owner's rows for which a record has no room.

    `listed` has the databases that the record keeps for this owner. They come first, and then the
    databases of the rows, in their order.
    """
    databases = list(dict.fromkeys(listed + [row.database for row in rows if row.database]))
    if len(databases) <= DATABASES_PER_OWNER:
        return []
    first, second, *others = databases
    problem = (
        f"A name protects one owner's rows in only two databases, here {first} and {second}. "
        "If one of these no longer has the row, reconcile it with --release. Otherwise rename or "
        "delete this row. Then repeat this run."
    )
    return [
        Difference(Kind.WRONG_DATABASE, row.name, row.owner, record, False, problem, row.database)
        for row in rows
        if row.database in others
    ]


def left_to_next_run(row: SourceRow, record: NameRecord | None) -> Difference:
    """Builds the difference of a row that only a later run can record, as its name is changing."""
    problem = (
        "The row is not recorded yet, because its name is reserved or has just changed. Repeat the "
        "real run. If you use a file, export it again, and move any --as-of forward."
    )
    return Difference(Kind.PENDING, row.name, row.owner, record, False, problem, row.database)
