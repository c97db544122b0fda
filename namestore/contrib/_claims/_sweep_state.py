"""What sweeps keep in the table of state: positions, results, and which comparison is their own.

An id there has at most 64 characters, so each is a word and a hash of what it stands for.
"""

import hashlib
from collections.abc import Iterable

from namestore.client.values.databases import Comparison, Database
from namestore.contrib._claims._catalogue import Reader
from namestore.contrib._claims._sources import Source
from namestore.contrib._claims._table import STATE, needing, table_of
from namestore.contrib.reconcile._results import Result, registry_mark, result_from, text_of


def position_key(database: str, source: Source) -> str:
    """Returns the id under which the table of state has a column's position.

    Each column has its own. With a common one, a program that knows only the users would move it
    past the lost changes of the teams.
    """
    return _key("position", database, source.namespace, source.without_schema)


class StoredResults:
    """The result of each column's last check against this registry. Each tenant has its own.

    One query reads them all, because a site can have thousands of tenants.
    """

    def __init__(self, reader: Reader, record: Database) -> None:
        self._table, self._record = table_of(reader), record
        state = self._table.beside(STATE)
        sql = f"SELECT id, value FROM {state} WHERE id LIKE %s"  # noqa: S608  # a checked name
        with needing(state), self._table.reading():
            rows = reader.query(sql, ["checked.%"])
        self._texts: dict[str, str] = {row[0]: row[1] for row in rows}

    def of(self, column: Source) -> Result | None:
        """Returns a column's result, or None if it was never checked."""
        return result_from(self._texts.get(self._key(column), ""))

    def store(self, columns: Iterable[Source], result: Result) -> None:
        """Stores a result for each of the columns, unless another sweep has been faster."""
        for key in map(self._key, columns):
            self._table.change_state(key, self._texts.get(key, ""), text_of(result))

    def _key(self, column: Source) -> str:
        return _key("checked", self._record.label, registry_mark(self._record), *column)


def note_by_sweep(reader: Reader, record: Database, comparison: Comparison) -> None:
    """Notes that a sweep has reported a comparison. The registry does not know who reports."""
    table, key = table_of(reader), _comparison_key(record, comparison)
    table.change_state(key, table.state(key), _counts_of(comparison))


def is_by_sweep(reader: Reader, record: Database, comparison: Comparison) -> bool:
    """Returns True if a comparison is the last one that a sweep has reported."""
    return table_of(reader).state(_comparison_key(record, comparison)) == _counts_of(comparison)


def _comparison_key(record: Database, comparison: Comparison) -> str:
    return _key("compared", record.label, registry_mark(record), comparison.namespace)


def _counts_of(comparison: Comparison) -> str:
    return f"{comparison.revision} {comparison.rows} {comparison.missing} {comparison.differences}"


def _key(kind: str, *parts: str) -> str:
    return f"{kind}.{hashlib.sha256('/'.join(parts).encode()).hexdigest()[:32]}"
