"""Finds the lines of an export whose owners this registry has erased since.

Names were deleted by mistake, and staff import an export from before. But Marta was erased in
between, and must not return. The feed no longer has her name. It has an `ERASED` event with the
`create_revision` of her record, and her line has the same number.

If Marta had handed the name over, the record has lived on with Bob, so no new event has that
number. But her own events have become `ERASED`, also the one that her line shows. And a new
`ERASED` event has the revision of the hand-over as its `create_revision`, which helps once the feed
has dropped her own events.

Another registry uses the same numbers for other records. So a line counts as this registry's only
if its `create_time` is the time of that revision here, or if the feed has dropped that revision.

A sharer that is erased leaves no `ERASED` event, but only a change of the holder's record. So if a
record with sharers has changed since the export, any sharer that is gone may have been erased.

An export as CSV has no revisions, so any of its lines may be Marta's. It is refused as a whole if
the feed has an erasure in one of its namespaces.

A restored registry has lost its later erasures, and the feed drops old ones. These are not found.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from namestore.cli.headings import columns
from namestore.cli.name_files import ExportedRecord, Layout, NameInFile
from namestore.cli.options import DamagedFile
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
        # For each record, the last revision at which it had an owner that is now erased.
        self._erased_through: dict[_RecordKey, int] = {}
        # The `create_revision` of each record that was handed over, by the hand-over's revision.
        self._handed_over: dict[int, int] = {}
        # The revision of each record's last event, but only for the records of lines with sharers.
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
        for namespace, (name, revision) in self._oldest_lines.items():
            _read_feed(store, name, partial(self._note, namespace), from_revision=revision)

    def _note(self, namespace: str, event: NameEvent) -> None:
        if event.kind is EventKind.ERASED and event.create_revision:
            if event.create_revision in self._handed_over:  # its former owner was erased
                key = namespace, self._handed_over[event.create_revision]
                through = event.create_revision - 1
            else:
                key, through = (namespace, event.create_revision), event.revision
            self._erased_through[key] = max(through, self._erased_through.get(key, 0))
        elif event.record:
            key = namespace, event.record.create_revision
            if event.kind is EventKind.HANDED_OVER:
                self._handed_over[event.revision] = event.record.create_revision
            if key in self._shared_changed_at:
                self._shared_changed_at[key] = event.revision

    def is_erased(self, store: NameStore, row: NameInFile) -> bool:
        """Returns True if the record of a line, or its owner, was erased after the export.

        An erasure that ends before the line's last change is that of a former owner.
        """
        namespace, record = row.name.partition(":")[0], row.exported
        if record is None:
            return False
        through = self._erased_through.get((namespace, record.create_revision))
        if through is None or through < record.mod_revision:
            return False
        return _may_be_from_here(store, namespace, record)

    def doubtful_sharers(self, store: NameStore, row: NameInFile) -> list[Sharer]:
        """Returns the sharers in a line that may have been erased after the export."""
        namespace, exported = row.name.partition(":")[0], row.exported
        if exported is None or not row.shared_with:
            return []
        changed_at = self._shared_changed_at.get((namespace, exported.create_revision), 0)
        if changed_at <= exported.mod_revision or not _may_be_from_here(store, namespace, exported):
            return []
        record = store.lookup(row.name)
        present = {record.owner, *(each.owner for each in record.shared_with)} if record else set()
        return [each for each in row.shared_with if each.owner not in present]


def may_be_exported_table(layout: Layout, prefix: str) -> bool:
    """Returns True for a table with whole names in the column name, and with the column owner.

    The first exports had only these two columns. And in a spreadsheet, people add, move and delete
    columns, so the other headings prove nothing.
    """
    has_headings = columns([layout.name], "name", ()) and columns([layout.owner], "owner", ())
    return layout.format == "csv" and bool(has_headings) and not prefix


def refuse_table_after_erasure(store: NameStore, names: Iterable[str]) -> None:
    """Raises `DamagedFile` if the feed has an erasure in the namespace of one of the names.

    Raises:
        PermissionDenied: The caller lacks the right `read` or `watch`.
    """

    def refuse_erasure(namespace: str, event: NameEvent) -> None:
        if event.kind is EventKind.ERASED:
            raise DamagedFile(
                f"nothing was imported, because an owner in {namespace}: was erased, and this "
                "table may be an export that still has that person. Import an export as JSON lines "
                "instead, in which erased records are found and skipped. If you are sure that the "
                "table has no erased person, give --despite-erasures."
            )

    for name in names:
        _read_feed(store, name, partial(refuse_erasure, name.partition(":")[0]), from_revision=1)


def _read_feed(
    store: NameStore, name: str, note: Callable[[NameEvent], None], *, from_revision: int
) -> None:
    """Passes the events in the namespace of a name to `note`, up to the present."""
    from namestore.contrib.reconcile._feed import FeedReader  # here, to keep --help fast

    try:
        with suppress(ClusterClosed):  # a registry without data has erased nothing
            FeedReader(store, note).catch_up(name, after_revision=from_revision - 1)
    except PermissionDenied as error:
        raise PermissionDenied(
            "nothing was imported, because finding the erased records of an export needs the "
            f"rights read and watch for {name.partition(':')[0]}: ({error.message}). If you are "
            "sure that the file has no erased person, give --despite-erasures"
        ) from error


def _may_be_from_here(store: NameStore, namespace: str, record: ExportedRecord) -> bool:
    """Returns False if the feed shows that a record is from another registry.

    The namespace must have an event at or after the record's revision, or this waits for one.
    """
    try:
        with store.watch(f"{namespace}:", from_revision=record.create_revision) as feed:
            first = next(feed)
    except RevisionCompacted:
        return True
    return (first.revision, first.time) == (record.create_revision, record.create_time)
