"""Finds a row by any spelling of its name, for all layers.

Invariant: the rows decide. The registry only says which spelling to look for, so a row is found
under a name only if it has that name now, or had it before a rename that the caller follows.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Protocol, TypeVar

from namestore import errors
from namestore.client.values import NameRecord
from namestore.contrib.rows import Values, label_of
from namestore.core.limits import BATCH_REQUESTS_MAX

Row_co = TypeVar("Row_co", covariant=True)

# The names of one owner that a look-up compares, if no row has the registry's spelling.
OWNED_MAX = BATCH_REQUESTS_MAX

# No name has these characters, and databases cannot compare them.
_UNSTORABLE = re.compile("[\0\ud800-\udfff]")


class Rows(Protocol[Row_co]):
    """The rows in which a caller searches. A scope is as for `label_of`."""

    def named(self, value: str, scope: Values) -> Row_co | None:
        """Returns the caller's row with exactly this value, whatever the column's collation."""
        ...

    def owned(self, owner: str) -> Iterable[Values]:
        """Returns the value and the scope of up to `OWNED_MAX` rows of an owner."""
        ...


@dataclass(frozen=True, slots=True)
class Finder:
    """Looks up the names of one column.

    Attributes:
        names: The client, blocking or for asyncio.
        namespace: The column's namespace.
        field: The column's name, for errors.
        unavailable: The layer's class for a registry that does not answer.
        wait: Returns the result of a call of the client.
    """

    names: Any
    namespace: str
    field: str
    unavailable: type[errors.RegistryUnavailable]
    wait: Callable[[Any], Any] = lambda result: result

    def row(self, rows: Rows[Row_co], value: str, scope: Values, *, follow: bool) -> Row_co | None:
        """Returns the row that has a name, or None. An exact match makes no call."""
        if not value or _UNSTORABLE.search(value):
            return None
        if (row := rows.named(value, scope)) is not None:
            return row
        if (record := self.record(value, scope, follow=follow)) is None:
            return None
        prefix, spelling = self._name("", scope), record.display_name
        if spelling.startswith(prefix):
            row = rows.named(spelling.removeprefix(prefix), scope)
        return self._changed_row(rows, record, follow=follow) if row is None else row

    def record(self, value: str, scope: Values, *, follow: bool) -> NameRecord | None:
        """Returns the record of a name, or with `follow` that of its new name. One call."""
        try:
            with self._translated_errors():
                result = self.wait(self.names.resolve(self._name(value, scope)))
        except errors.InvalidName:
            return None
        record: NameRecord | None = result.record or (result.redirect if follow else None)
        if record is not None and not record.create_revision:
            raise errors.PermissionDenied(
                f"finding a row by its name needs the right read:{self.namespace}:"
            )
        return record

    def _changed_row(
        self, rows: Rows[Row_co], record: NameRecord, *, follow: bool
    ) -> Row_co | None:
        """Finds a row with another spelling or scope than the record, as before a settlement."""
        owned = {
            self._name(value, scope): (value, scope)
            for value, *scope in rows.owned(record.owner)
            if value
        }
        if not owned or (record.display_name in owned and not record.pending):
            held = owned.get(record.display_name)
            return held and rows.named(*held)
        with self._translated_errors():
            wanted = self._renamed_to(record) if follow and record.pending else [record.name]
            checked = self.wait(self.names.check_many(owned))
        by_canonical = {each.canonical: owned[each.name] for each in checked}
        held = next((by_canonical[name] for name in wanted if name in by_canonical), None)
        return held and rows.named(*held)

    def _renamed_to(self, record: NameRecord) -> list[str]:
        """Returns the record's name, and those to which its unsettled renames lead."""
        found = [record.name]
        with suppress(errors.PermissionDenied):  # the row is moving to another database
            for name in found:  # which grows
                for claim in self.wait(self.names.claims.list(record.database, names=[name])):
                    is_next = (claim.owner, claim.old_name) == (record.owner, name)
                    if is_next and claim.name and claim.name not in found:
                        found.append(claim.name)
        return found

    def _name(self, value: str, scope: Values) -> str:
        return f"{self.namespace}:{label_of(value, scope)}"

    @contextmanager
    def _translated_errors(self) -> Iterator[None]:
        try:
            yield
        except (errors.Unavailable, errors.OutcomeUnknown) as error:
            message = f"{self.field} was not looked up, because namestore is unavailable"
            raise self.unavailable(f"{message}: {error.message}", field=self.field) from error
