"""Ties a `database` name to one collection, and a collection's fields to one `database` name.

See "The binding" in docs/documents.md.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from namestore import errors
from namestore.client import async_client, sync_client
from namestore.client.values import NameRecord, NamespaceState, RegisterResult
from namestore.documents._collection import NamedCollection
from namestore.documents._fields import NameField
from namestore.documents._store import resolved

_log = logging.getLogger("namestore.documents")


class Binding:
    """What the registry knows about one collection. It is asked once for each identity."""

    def __init__(
        self,
        names: sync_client.NameStore | async_client.NameStore,
        collection: NamedCollection,
        database: str,
    ) -> None:
        self._names, self._collection, self._database = names, collection, database
        self._own = f"namestore:database/{database}:identity"
        self._bound = ""
        self._has_warned = False

    async def check(self, *, binds: bool, repair: bool = False) -> None:
        """Raises `WrongCollection` if the registry has another binding.

        Args:
            binds: Register what is missing. The caller is about to change names.
            repair: Do so even while the cluster is closed.
        """
        collection, names = self._collection, self._names
        if (identity := await collection.known_identity()) == self._bound:
            return
        wanted = {self._own: identity} | dict.fromkeys(self._fields_of(identity), self._database)
        asked = [*wanted, *(name for each in collection.replaces for name in self._fields_of(each))]
        records: list[NameRecord | None] = await resolved(names.lookup_many(asked))
        found = dict(zip(asked, records, strict=True))
        for name, record in found.items():
            self._compare(name, record, identity)
        if not binds:
            return
        for name, owner in wanted.items():
            if (former := found[name]) and former.owner == owner:
                continue
            if former:
                with suppress(errors.Refused):  # another process was faster
                    await resolved(names.release(name, former.owner, repair=repair))
            results: list[RegisterResult] = await resolved(
                names.register_many([name], owner, repair=repair)
            )
            if not results[0].record:
                raise errors.ConfigError(f"{name} was refused; the namespace must have no policy")
            self._compare(name, results[0].record, identity)
        self._bound = identity
        if not self._has_warned:
            self._has_warned = True
            with suppress(errors.NamestoreError):
                await self._warn_of_policies()

    def _fields_of(self, identity: str) -> list[str]:
        return sorted(f"namestore:field/{identity}/{each.path}" for each in self._collection.fields)

    def _compare(self, name: str, record: NameRecord | None, identity: str) -> None:
        if record is None:
            return
        if not (owner := record.owner):
            raise errors.PermissionDenied(f"this needs the right claim:{self._database}:")
        if name != self._own and owner != self._database:
            raise errors.WrongCollection(
                f"this collection has its names under the database {owner!r}, not "
                f"{self._database!r}; pass database={owner!r}, because that name cannot change"
            )
        if name == self._own and owner not in {identity, *self._collection.replaces}:
            raise errors.WrongCollection(
                f"the database {self._database!r} belongs to the collection {owner}, but this one "
                f"is {identity}; give each collection its own database name, and a copy its own "
                "registry. If this collection has taken that one's place, as after a restore, pass "
                f"replaces=[{owner!r}]"
            )

    async def _warn_of_policies(self) -> None:
        for field in self._collection.fields:
            state: NamespaceState = await resolved(self._names.get_namespace(field.namespace))
            if state.policy is None:
                _log.warning(
                    "the namespace %r of %s has no policy, so 'Alice' and 'alice' are two names; "
                    "run: namestore-cli namespace set %s --preset %s",
                    *(field.namespace, field.path, field.namespace),
                    _preset_for(field),
                )
            elif state.policy.scoped != (is_scoped := field.scope is not None):
                _log.warning(
                    "%s has %s scope, so the policy of %r may refuse every name; set scoped = %s "
                    "in it",
                    *(field.path, "a" if is_scoped else "no", field.namespace),
                    str(is_scoped).lower(),
                )


def _preset_for(field: NameField) -> str:
    return "slug" if field.is_slug else "email" if "mail" in field.path.lower() else "username"
