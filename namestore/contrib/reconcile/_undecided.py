"""Finds out whether a name that only an open claim holds stays with its row.

Alice's old row has "alice", which is not registered yet. She respells it as "Alice", and the claim
for that change creates the record user:alice. A run now finds a record for her row. But the record
is *unconfirmed*: if her transaction rolls back, the record ends, and the name of her row is free.

Usually, an unconfirmed record with a row is harmless: Bob's sign-up has committed, and its claim is
settled a moment later. Only time tells the two apart, so a run waits briefly at its end.

Invariant: a row whose record was unconfirmed counts as matching only once that record is confirmed.
"""

from collections.abc import Iterator
from time import monotonic, sleep

from namestore.client.sync_client import NameStore
from namestore.client.values.names import NameRecord
from namestore.contrib.reconcile._report import Difference, Kind, Report
from namestore.contrib.reconcile._scratch import Scratch
from namestore.contrib.reconcile._source import SourceRow, pages

# How long to wait for the claims of committed transactions to be settled, and how often to look.
_SETTLING_SECONDS, _PAUSE_SECONDS = 2.0, 0.1
_UNDECIDED = (
    "Only an unsettled claim had this name during the run, and a rollback frees it. Repeat the "
    "real run."
)


def is_unconfirmed(record: NameRecord | None) -> bool:
    """Returns True if a claim has created a record, and may still roll back."""
    # A claim on a name that is held already changes the record, and so its `mod_revision`.
    return record is not None and record.pending and record.mod_revision == record.create_revision


def await_confirmations(names: NameStore, scratch: Scratch, report: Report) -> None:
    """Empties the queue "wait". Each of its rows then matches, or is reported as `PENDING`."""
    deadline = monotonic() + _SETTLING_SECONDS
    while True:
        is_last_round = monotonic() >= deadline
        for row, record in _with_records(names, scratch.take("wait")):
            if record and not is_unconfirmed(record) and row.owner in (None, record.owner):
                report.matching += 1
            elif is_unconfirmed(record) and not is_last_round:
                scratch.put("wait", [row])
            else:
                pending = Difference(Kind.PENDING, row.name, row.owner, record, problem=_UNDECIDED)
                pending.row_database = row.database
                report.add(pending)
        if not scratch.size("wait"):
            return
        sleep(_PAUSE_SECONDS)


def _with_records(
    names: NameStore, rows: Iterator[SourceRow]
) -> Iterator[tuple[SourceRow, NameRecord | None]]:
    for page in pages(rows):
        yield from zip(page, names.lookup_many(row.name for row in page), strict=True)
