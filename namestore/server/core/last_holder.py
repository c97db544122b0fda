"""What the registry itself knows about the last holder of a name.

A policy judges only new names. A name is not new to the row that has just given it up, so that row
can take it back without the right `override`.

A database can also lose the commit with which a row gave a name up. So the feed notes such rows,
and while it keeps that event, `had_name` lets an adoption give the name back.

Invariant: the last holder comes from the state, never from the caller. Staff remove it together
with the hold-back.
"""

from __future__ import annotations

from collections.abc import Iterable

from namestore.server.core import keys
from namestore.server.core.commands import Judgement
from namestore.server.core.transaction import Transaction
from namestore.server.core.values import HeldBack, HolderRow, Record, decode_pending


def last_holding(txn: Transaction, name: str, row: HolderRow) -> Record | HeldBack | None:
    """The hold-back, or the pending record, which shows that a row had a name last; or None.

    The owner, the database and the spelling must all match: another spelling may imitate a name.
    """
    found, known = _last_rows(txn, name)
    is_known = row in known or HolderRow(row.owner, "", row.written) in known
    return found if row.owner and is_known else None


def _last_rows(
    txn: Transaction, name: str
) -> tuple[Record | HeldBack | None, tuple[HolderRow, ...]]:
    """The hold-back or the pending record of a name, and the rows that had the name last."""
    left = txn.held_back(name)
    if left is not None and left.owner and left.until_ms > txn.time_ms:
        return left, (HolderRow(left.owner, left.database, left.written),)
    record = txn.record(name)
    data = txn.get(keys.pending_key(name)) if record and record.pending else None
    if record and data and not any(mark.skip_hold_back for mark in decode_pending(data).marks):
        return record, record.rows
    return None, ()


def is_allowed(
    txn: Transaction, name: str, judgements: Iterable[Judgement], row: HolderRow
) -> bool:
    """Whether the policies allow a name as a new one, or the row had it last."""
    is_refused = any(each.is_refused for each in judgements)
    return not is_refused or last_holding(txn, name, row) is not None


def had_name(txn: Transaction, name: str, row: HolderRow) -> bool:
    """Whether the feed knows that a row had a name, even if other owners have had it since."""
    if not (row.owner and row.database):
        return False
    return keys.spelling_key(name, row) in txn.former_spellings(keys.former_name_key(name, row))
