"""Stores which fields of a collection have names, so that a comparison judges only its own.

Users have their names in `username`, and teams have theirs in `slug`. Both are in one collection,
with one label and one namespace. A comparison of the users finds no document for the name of the
team acme. It must not release that name. Nor may it count as the label's comparison, on which a
restored registry opens: the names that teams have lost would stay free.

So each process stores its label, namespaces and fields in MongoDB before it registers a name. A
document with a value in another stored field of the same label and namespace is of *another kind*.

Versions before 0.3 store no fields. So if the validator protects a field that is not stored under
any label, that field may have names in this namespace, too, and is treated likewise.

`unprotect` removes the fields of a label, so that a site can retire one. `protect` and sweeps then
store those again that are still in use.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from namestore.contrib.documents._fields import NameField, value_at
from namestore.contrib.documents._store import StoredField
from namestore.errors import InvalidRequest

if TYPE_CHECKING:
    from namestore.contrib.documents._mongodb import MongoStore


class Kinds:
    """The kinds of documents under one label. `fields` are those of this process."""

    def __init__(self, store: MongoStore, label: str, fields: Sequence[NameField]) -> None:
        self._store, self._label = store, label
        self._own = [StoredField(label, each.namespace, each.path) for each in fields]

    async def store_fields(self) -> None:
        """Stores this process's fields. It writes only if one of them is new."""
        stored = await self._store.stored_fields()
        if new := [each for each in self._own if each not in stored]:
            await self._store.add_fields(new)

    async def forget_fields(self) -> None:
        """Removes all stored fields of the label."""
        await self._store.forget_fields(self._label)

    async def others(self, field: NameField) -> dict[str, str]:
        """Returns the owners whose documents are of another kind than `field`, with their fields.

        Call it after listing the names, because a new kind may register its first name at any time.
        """
        found: dict[str, str] = {}
        for path in await self.other_paths(field):
            top_field = path.partition(".")[0]
            async for page in self._store.scan([*self._store.key_fields, top_field]):
                for document in (each for each in page if value_at(each, path)):
                    with suppress(InvalidRequest):  # a document with an invalid key has no names
                        found[self._store.owner_of(document)] = path
        return found

    async def other_paths(self, field: NameField) -> list[str]:
        """Returns the other fields that may have names under the label and namespace of `field`."""
        stored = await self._store.stored_fields()
        place = self._label, field.namespace
        in_namespace = {each.path for each in stored if (each.label, each.namespace) == place}
        known = {each.path for each in stored + self._own}
        unknown = set(await self._store.protected_paths()) - known
        return sorted((in_namespace | unknown) - {field.path})
