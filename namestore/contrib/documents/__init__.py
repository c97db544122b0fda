"""Keeps the names in documents equal to the registry, wherever a process dies or pauses.

This is the protocol for documents in docs/claims.md. `namestore.contrib.mongodb` has the store.

    users = UniqueNames(names, MongoStore(db.users), database="eu", fields={"username": "user"})
    alice = users.create({"username": "alice", "city": "Oslo"})
    users.set(alice["_id"], username="alina")
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from namestore import aio
from namestore.client.sync_client import NameStore
from namestore.client.values import Seconds, seconds_of
from namestore.contrib._claims import Swept, name_options
from namestore.contrib.documents._collection import NamedCollection
from namestore.contrib.documents._errors import (
    DocumentBusy,
    DocumentExists,
    DocumentMissing,
    DocumentsSkipped,
    InconsistentStore,
    WrongCollection,
)
from namestore.contrib.documents._fields import Scoped, Slug
from namestore.contrib.documents._label import CollectionLabel
from namestore.contrib.documents._reconcile import heal, reconcile_all
from namestore.contrib.documents._stamps import GRACE_SECONDS, Stamps
from namestore.contrib.documents._store import STAMP
from namestore.contrib.reconcile import Report
from namestore.errors import ConfigError

if TYPE_CHECKING:
    from namestore.contrib.documents._mongodb import MongoStore

__all__ = [
    "STAMP",
    "AsyncUniqueNames",
    "Scoped",
    "Slug",
    "UniqueNames",
    "name_options",
    "DocumentMissing",
    "DocumentExists",
    "DocumentBusy",
    "DocumentsSkipped",
    "WrongCollection",
    "InconsistentStore",
]

T = TypeVar("T")


class UniqueNames:
    """The unique names in one collection. Threads can share it.

    A `key` is the value of the key's only field, or a mapping with all its fields, such as the
    document. The errors of the store's driver pass through: the change may then have happened.
    Apart from those, every call can raise `WrongDatabase`, `WrongCollection` and
    `InconsistentStore`. `create`, `set` and `delete` take the options of `name_options`.

    Args:
        names: The client.
        store: The collection, as a `MongoStore`. It must exist.
        database: The collection's own name, for good, such as "eu-users". No other collection or
            database of the registry may use it.
        fields: For each field with a name, such as "email" or "local.email": its own namespace, a
            `Scoped` or a `Slug`.

    Raises:
        ConfigError: An argument is invalid, or the client or the store is for asyncio.
    """

    def __init__(
        self,
        names: NameStore,
        store: MongoStore,
        *,
        database: str,
        fields: Mapping[str, str | Scoped | Slug],
    ) -> None:
        _check_kinds(names, store, is_async=False)
        self._names = names
        self._stamps = Stamps(
            names, NamedCollection(store, fields, CollectionLabel(names, database))
        )

    def create(self, document: Mapping[str, Any]) -> dict[str, Any]:
        """Inserts a document with its names, or nothing.

        After a failure, you can try again with the same key.

        Args:
            document: With its key; MongoDB generates a missing `_id`. A slug that is missing or
                empty is generated.

        Returns:
            A copy of the document, with its key and its names.

        Raises:
            NameRefused: A name is taken or invalid; `field` and `message` are for your user.
            RegistryUnavailable: The registry did not answer.
            DocumentExists: The key is in use.
            DocumentBusy: Another sign-up has the key, or MongoDB kept aborting the transaction.
            InvalidRequest: The key is invalid, or a name is not a `str`.
            ConfigError: The collection is capped, or has a partial unique index on a name.
        """
        return _run(self._stamps.create(document))

    def set(self, key: object, /, **names: object) -> dict[str, str | None]:
        """Changes all these names of a document, or none. Repeating it is safe.

        Args:
            key: The document's key.
            names: The new name for each field. None removes a name. So does "", but for a slug,
                that generates a new one. It can also have a new scope, and the new title of a slug.
                Pass a nested field as `**{"local.email": ...}`.

        Returns:
            The names as they were written.

        Raises:
            NameRefused: As for `create`.
            RegistryUnavailable: The registry did not answer.
            DocumentMissing: There is no such document.
            DocumentBusy: Other calls kept changing the document's names.
            InvalidRequest: The key is invalid, a field has no namespace, or a name is not a `str`.
        """
        return _run(self._stamps.set(key, names))

    def delete(self, key: object, /) -> None:
        """Deletes a document, and releases its names. Repeating it is safe.

        Raises:
            RegistryUnavailable: The registry did not answer, so the document stays.
            DocumentMissing: There is no such document, as after a deletion that worked.
            DocumentBusy: Other calls kept changing the document's names.
            InvalidRequest: The key is invalid.
        """
        _run(self._stamps.delete(key))

    def find(self, /, **name: object) -> dict[str, Any] | None:
        """Returns the document that has a name in any spelling, or None. It asks the registry.

        Of several documents that share the name, it prefers the one with exactly this spelling.

        Args:
            name: One name, and its scope if it has one, such as `email="Ann@example.org"`.

        Raises:
            RegistryUnavailable: The registry did not answer. Trying again is safe.
            InvalidRequest: The arguments are not one name and its scope.
        """
        return _run(self._stamps.find(name))

    def protect(self) -> None:
        """Makes MongoDB refuse every other write of these names, their scopes and the stamp.

        It cannot refuse a deletion. Run it once, and after you add a field. It needs the role
        `dbAdmin`, and keeps the collection's validator. It is safe beside writers, and to repeat.

        Raises:
            DocumentsSkipped: Documents fail the present validator, which is then unchanged.
            ConfigError: The validator does not fit, or as for `create`.
        """
        _run(self._stamps.protect())

    def unprotect(self) -> None:
        """Removes all that `protect` added to the collection's validator. Repeating it is safe."""
        _run(self._stamps.collection.store.protect(None))

    def sweep(self, *, grace: Seconds = GRACE_SECONDS) -> Swept:
        """Settles the claims that dead or paused writers have left. Call it about once a minute.

        It also gives documents their names back after a restore. It never deletes a document.
        Any number of sweeps can run at any time, beside the application.

        Args:
            grace: Seconds for which a writer may take its time. A slower writer has to start
                again. Any value is safe. A sign-up has as long as its transaction lasts.

        Raises:
            DocumentsSkipped: It could not handle some documents. All others were swept.
            WrongDatabase: The `database` belongs to another collection.
            NamestoreError: The registry did not answer. Trying again is safe.
        """
        healing = partial(heal, self._names, self._stamps, _run)
        return _run(self._stamps.sweep(seconds_of(grace, "grace"), healing))

    def reconcile(
        self, *, fix: bool = False, release: bool = False, shared: bool = False
    ) -> dict[str, Report]:
        """Compares the documents with the registry. With `fix`, this is also the first import.

        See `namestore.contrib.reconcile.reconcile` for the options and errors. `fix` also stamps
        each document that has names but no stamp, or a stamp of a collection that this one has
        replaced.

        Returns:
            The report for each field.

        Raises:
            DocumentsSkipped: It could not handle some documents. `result` has the reports.
        """
        return reconcile_all(
            self._names, self._stamps, _run, fix=fix, release=release, shared=shared
        )

    def identity(self) -> str:
        """Asks the store for the collection's identity: 12 hexadecimal digits."""
        return _run(self._stamps.collection.identity())


class AsyncUniqueNames:
    """`UniqueNames` for asyncio. It needs a `namestore.aio.NameStore` and an asyncio driver."""

    def __init__(
        self,
        names: aio.NameStore,
        store: MongoStore,
        *,
        database: str,
        fields: Mapping[str, str | Scoped | Slug],
    ) -> None:
        _check_kinds(names, store, is_async=True)
        self._names = names
        self._stamps = Stamps(
            names, NamedCollection(store, fields, CollectionLabel(names, database))
        )

    async def create(self, document: Mapping[str, Any]) -> dict[str, Any]:
        """See `UniqueNames.create`."""
        return await self._stamps.create(document)

    async def set(self, key: object, /, **names: object) -> dict[str, str | None]:
        """See `UniqueNames.set`."""
        return await self._stamps.set(key, names)

    async def delete(self, key: object, /) -> None:
        """See `UniqueNames.delete`."""
        await self._stamps.delete(key)

    async def find(self, /, **name: object) -> dict[str, Any] | None:
        """See `UniqueNames.find`."""
        return await self._stamps.find(name)

    async def protect(self) -> None:
        """See `UniqueNames.protect`."""
        await self._stamps.protect()

    async def unprotect(self) -> None:
        """See `UniqueNames.unprotect`."""
        await self._stamps.collection.store.protect(None)

    async def sweep(self, *, grace: Seconds = GRACE_SECONDS) -> Swept:
        """See `UniqueNames.sweep`."""
        return await self._stamps.sweep(seconds_of(grace, "grace"), partial(self._in_thread, heal))

    async def reconcile(
        self, *, fix: bool = False, release: bool = False, shared: bool = False
    ) -> dict[str, Report]:
        """See `UniqueNames.reconcile`. The comparison runs in a thread."""
        return await self._in_thread(reconcile_all, fix=fix, release=release, shared=shared)

    async def _in_thread(self, work: Callable[..., T], *arguments: object, **options: bool) -> T:
        """Runs blocking `work` in a thread. Its calls to the store come back to this event loop."""
        loop, names = asyncio.get_running_loop(), NameStore._wrapping(self._names)

        def run(call: Coroutine[Any, Any, Any]) -> Any:
            return asyncio.run_coroutine_threadsafe(call, loop).result()

        return await asyncio.to_thread(work, names, self._stamps, run, *arguments, **options)

    async def identity(self) -> str:
        """See `UniqueNames.identity`."""
        return await self._stamps.collection.identity()


def _check_kinds(names: object, store: object, *, is_async: bool) -> None:
    """Refuses a client or a store that is for asyncio if the caller is not, or the reverse."""
    # Not at the top, so that `namestore.contrib.mongodb` can check PyMongo's version first.
    from namestore.contrib.documents._mongodb import MongoStore

    if not isinstance(store, MongoStore):
        raise ConfigError(
            f"the store is a {type(store).__name__}; wrap it, as in MongoStore(collection)"
        )
    if store.is_async != is_async or isinstance(names, aio.NameStore) != is_async:
        raise ConfigError(
            "UniqueNames needs a namestore.NameStore and a blocking driver, and AsyncUniqueNames a "
            "namestore.aio.NameStore and an asyncio driver"
        )


def _run(call: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine in this thread, without a loop. With blocking clients, it never suspends."""
    try:
        call.send(None)
    except StopIteration as end:
        return cast("T", end.value)
    call.close()
    raise ConfigError("the store waits for an event loop; use AsyncUniqueNames")
