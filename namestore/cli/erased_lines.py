"""Finds the lines of an export whose owners this registry has erased since.

Names were deleted by mistake, and staff import an export from before. But Marta was erased in
between, and must not return. The feed no longer has her name. It has an `ERASED` event with the
`create_revision` of her record, and her line has the same number.

Another registry uses the same numbers for other records. So a line counts as this registry's only
if its `create_time` is the time of that revision here, or if the feed has dropped that revision.

A sharer that is erased leaves no `ERASED` event, but only a change of the holder's record. So if a
record with sharers has changed since the export, any sharer that is gone may have been erased.

A restored registry has lost its later erasures, and the feed drops old ones. These are not found.
"""

from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from namestore.cli.name_files import ExportedRecord, NameInFile
from namestore.client.values.names import EventKind, NameEvent, Sharer
from namestore.errors import ClusterClosed, PermissionDenied, RevisionCompacted

if TYPE_CHECKING:
    from namestore import NameStore

# The namespace and the `create_revision` of a record.
_RecordKey = tuple[str, int]


class ErasedLines:
    """The erasures that concern one export. `add` each line, then `read_feeds`, and then ask."""

    def __init__(self) -> None:
        # For each namespace, the name and the `mod_revision` of the line that changed first.
        self._oldest_lines: dict[str, tuple[str, int]] = {}
        # The revision of each record's last `ERASED` event.
        self._erased_at: dict[_RecordKey, int] = {}
        # The same for any last event, but only for the records of lines with sharers.
        self._shared_changed_at: dict[_RecordKey, int] = {}

    def add(self, row: NameInFile) -> None:
        """Notes a valid line. A line without revisions, as in a table, cannot be checked."""
        if (record := row.exported) is None:
            return
        namespace = row.name.partition(":")[0]
        oldest = self._oldest_lines.get(namespace)
        if oldest is None or record.mod_revision < oldest[1]:
            self._oldest_lines[namespace] = row.name, record.mod_revision
        if row.shared_with:
            self._shared_changed_at[namespace, record.create_revision] = 0

    def read_feeds(self, store: NameStore) -> None:
        """Reads what has happened in the lines' namespaces.

        Raises:
            PermissionDenied: The caller lacks the right `read` or `watch`.
        """
        from namestore.contrib.reconcile._feed import FeedReader  # here, to keep --help fast

        for namespace, (name, revision) in self._oldest_lines.items():
            feed = FeedReader(store, partial(self._note, namespace))
            try:
                with suppress(ClusterClosed):  # a registry without data has erased nothing
                    feed.catch_up(name, after_revision=revision)
            except PermissionDenied as error:
                raise PermissionDenied(
                    "nothing was imported, because finding the erased records of an export needs "
                    f"the rights read and watch for {namespace}: ({error.message})"
                ) from error

    def _note(self, namespace: str, event: NameEvent) -> None:
        if event.kind is EventKind.ERASED and event.create_revision:
            self._erased_at[namespace, event.create_revision] = event.revision
        elif event.record and (namespace, event.record.create_revision) in self._shared_changed_at:
            self._shared_changed_at[namespace, event.record.create_revision] = event.revision

    def is_erased(self, store: NameStore, row: NameInFile) -> bool:
        """Returns True if the record of a line was erased after the export."""
        return _has_later_event(store, row, self._erased_at)

    def doubtful_sharers(self, store: NameStore, row: NameInFile) -> list[Sharer]:
        """Returns the sharers in a line that may have been erased after the export."""
        if not (row.shared_with and _has_later_event(store, row, self._shared_changed_at)):
            return []
        record = store.lookup(row.name)
        present = {record.owner, *(each.owner for each in record.shared_with)} if record else set()
        return [each for each in row.shared_with if each.owner not in present]


def _has_later_event(store: NameStore, row: NameInFile, last_events: dict[_RecordKey, int]) -> bool:
    """Returns True if one of the events concerns the record of a line, and follows the export.

    An earlier `ERASED` event is that of a former owner, who had handed the name over.
    """
    namespace, record = row.name.partition(":")[0], row.exported
    if record is None:
        return False
    is_later = last_events.get((namespace, record.create_revision), 0) > record.mod_revision
    return is_later and _may_be_from_here(store, namespace, record)


def _may_be_from_here(store: NameStore, namespace: str, record: ExportedRecord) -> bool:
    """Returns False if the feed shows that a record is from another registry.

    The namespace must have an event after the record's revision, or this waits for one.
    """
    try:
        with store.watch(f"{namespace}:", from_revision=record.create_revision) as feed:
            first = next(feed)
    except RevisionCompacted:
        return True
    return (first.revision, first.time) == (record.create_revision, record.create_time)
