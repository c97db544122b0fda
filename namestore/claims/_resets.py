"""Frees the names of a development database after it was emptied.

Invariant: it frees only names that the registry records for this database alone, that no row has,
and that have not changed since they were shown.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from namestore.client.sync_client import NameStore
from namestore.client.values import NameRecord
from namestore.errors import Refused
from namestore.reconcile import Kind, Report


def without_rows(
    names: NameStore, namespace: str, compare: Callable[[], Report]
) -> list[NameRecord]:
    """Returns the records for which `compare` finds no row. It needs the right `override`."""
    names.check(f"{namespace}:a", override=True)  # fails without the right, before anyone is asked
    return [
        replace(record, owner=each.other_owner or "")  # that owner may only share the name
        for each in compare().differences
        if each.kind is Kind.WITHOUT_ROW and not each.problem and (record := each.record)
    ]


def free(names: NameStore, record: NameRecord) -> bool:
    """Releases a name without a hold-back. Returns False if its record has changed."""
    try:
        names.release(
            record.name, record.owner, mod_revision=record.mod_revision, skip_hold_back=True
        )
    except Refused:
        return False
    return True
