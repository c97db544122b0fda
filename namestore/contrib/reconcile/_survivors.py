"""Checks whether a file fits the names that have survived a restore of the registry.

A restored registry opens once each database has compared its rows. But a file does not say which
database it comes from. If an operator reconciles the export of eu under the label us, then us seems
to be compared, and the names that us got after the backup stay free.

A restore loses only the latest changes. So the right file has rows for most *survivors*: the names
that the restored registry has for its database. A file that does not fit may still be right, as
after a large deletion or a split. So the run repairs as usual, and only withholds its report.

Only names from before the restore count. Otherwise, a second run with the wrong file would find the
names that the first run has registered, and would take them for evidence.
"""

from collections import Counter
from collections.abc import Iterable

from namestore.api.names import counted
from namestore.client.values.names import NameRecord
from namestore.contrib.reconcile._report import Difference, Kind, recorded_databases


class Survivors:
    """The number of survivors of each database.

    Args:
        last_revision: The last revision that the restore has kept.
    """

    def __init__(self, last_revision: int) -> None:
        self._last_revision = last_revision
        self._counts = Counter[str]()

    def count(self, label: str, records: Iterable[NameRecord]) -> None:
        """Counts the survivors in a page of the records that the registry lists for a database."""
        self._counts[label] += sum(self._database_of(record) == label for record in records)

    def doubt(self, label: str, differences: Iterable[Difference]) -> str:
        """Returns why rows with these differences may not be those of a database, or ""."""
        without_row = of_others = 0
        for each in differences:
            if not each.record or not (database := self._database_of(each.record)):
                continue
            if each.kind is Kind.WITHOUT_ROW:
                is_holder = each.other_owner == each.record.owner
                without_row += is_holder and database == label
            elif each.kind in (Kind.WRONG_DATABASE, Kind.UNFINISHED_MOVE):
                of_others += each.row_database == label != database
        with_row = self._counts[label] - without_row
        if without_row > with_row:
            names = counted(self._counts[label], "name")
            return f"the rows lack {without_row:,} of the {names} that {label} had"
        if of_others > with_row:
            rows = counted(of_others, "row")
            return f"{rows} belonged to another database, and only {with_row:,} to {label}"
        return ""

    def _database_of(self, record: NameRecord) -> str:
        """Returns a survivor's database or, during a move, its origin. Empty: it is no survivor."""
        recorded = recorded_databases(record)
        return recorded[0] if recorded and record.create_revision <= self._last_revision else ""
