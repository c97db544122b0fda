"""Decides whether a file's comparison may replace the one that the registry keeps for a database.

At noon, a comparison of eu finds three rows without their names. A run with this morning's export
lacks those rows, and finds nothing. If its result replaced the other, the warning would end, and so
would the failure of the sweeps, although the three names are still free.

The registry keeps the time of a comparison, but not the age of its rows. So a file counts as newer
only if it was exported after that time.

One older file must count, too: the real run usually reads the file of the dry run before it. It
then has as many rows, and finds at least the same differences, which it repairs or reports.

Invariant: rows that may be older than the kept comparison lower its counts only by their repairs.
"""

from collections import Counter
from datetime import datetime

from namestore.client.values.databases import Comparison
from namestore.contrib.reconcile._report import UNPROTECTED, Kind


def may_replace(
    kept: Comparison,
    found: Counter[Kind],
    *,
    rows: int,
    as_of: datetime,
    has_unknown_age: bool,
    fix: bool,
) -> bool:
    """Returns True if a run that has read a file may report its comparison.

    Args:
        kept: The comparison that the registry has.
        found: The differences of this run in the database, including those that it has fixed.
        rows: The number of the database's rows in the file.
        as_of: A time before the export, by the cluster's clock.
        has_unknown_age: The rows may be older than `as_of`.
        fix: False for a dry run.
    """
    has_found_as_much = (
        sum(found[kind] for kind in UNPROTECTED) >= kept.missing
        and found.total() >= kept.missing + kept.differences
    )
    if kept.time is not None and as_of < kept.time:
        return fix and rows == kept.rows and has_found_as_much
    return has_found_as_much or not has_unknown_age
