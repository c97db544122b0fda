"""The write-ahead log: the Raft log with the term, vote and commit index, in segment files.

`sync` makes all earlier changes durable in one synced write, without holding the interpreter lock.
After a crash, the log is in the state of its latest `sync`, or of the one that was interrupted.
Memory holds a bounded tail of recent entries, and eight bytes for each entry on disk.

The log makes no Raft decisions, but refuses changes that Raft never makes: to revert a term, a vote
or a committed entry, or to leave a gap.
"""

import errno
import sys
import zlib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn, Self

from namestore.errors import InvariantViolation, StorageError
from namestore.server.core.errors import DiskFailed
from namestore.server.storage.errors import damaged, failed, unusable
from namestore.server.storage.files import DirectoryFiles, WalFiles
from namestore.server.storage.interfaces import LogEntry
from namestore.server.storage.wal_format import (
    MARK,
    MARK_PLACES,
    BadRecord,
    Segment,
    WalMeta,
    decode_entry,
    encode_mark,
    encode_record,
    encode_segment_head,
    entry_bytes,
    index_entries,
    marked_places,
    segment_name,
)
from namestore.server.storage.wal_recovery import RecoveredWal, create_wal, recover, write_mark

# How much to read along with an entry's header. Most entries are smaller and need no second read.
_READ_BYTES = 4096
# The memory of an entry besides its command: the tuple, two integers and a slot in the list.
_ENTRY_OVERHEAD_BYTES = 160


@dataclass(frozen=True, slots=True)
class WalLimits:
    """The limits of a log, in bytes.

    Attributes:
        tail_bytes: Memory for the newest entries.
        segment_bytes: The size of a segment. A single larger record may exceed it.
    """

    tail_bytes: int = 32 * 1024 * 1024
    segment_bytes: int = 8 * 1024 * 1024


class Wal:
    """Implements `LogStore`. Use `create` and `open` instead of the constructor.

    After `DiskFailed` or `close` every method raises, but the attributes stay readable. They are
    plain attributes instead of properties, because the Raft thread reads dozens of them per turn.

    Args:
        directory: The directory of the log, for error messages.
        files: The files of the log. `close` closes them.
        limits: The limits for memory and segments.
        durable_index: See `open`.
    """

    def __init__(
        self, directory: Path, files: WalFiles, limits: WalLimits, durable_index: int = 0
    ) -> None:
        self._directory = directory
        self._files = files
        self._failure = ""
        recovered = recover(files, directory, durable_index)
        segments = Segments(files, directory, recovered, limits.segment_bytes)
        segments.rewrite_mark()
        if recovered.is_shortened:
            segments.append(recovered.meta, ())
        # None after a failure or `close`.
        self._segments: Segments | None = segments
        self.term, self.voted_for, self.commit_index = recovered.meta[:3]
        self.first_index, self._base_term, self.last_index = recovered.meta[3:]
        # Invariant: first_index - 1 <= synced_index <= last_index.
        self.synced_index = self.last_index
        self.dirty = False
        newest = segments.read_newest(self.first_index, self.last_index, limits.tail_bytes)
        self._tail = _Tail(limits.tail_bytes, newest[0].index if newest else self.last_index + 1)
        self._tail.extend(newest)
        # The last entry if it was appended since opening. Most reads ask for it.
        self._newest: LogEntry | None = None
        self.last_term = newest[-1].term if newest else self._base_term
        if not newest and self.last_index >= self.first_index:  # the last entry exceeds the tail
            with self._failing("reading the log"):
                self.last_term = segments.read(self.last_index).term

    @classmethod
    def create(cls, directory: Path) -> None:
        """Creates an empty log at `directory`, which must not exist; its parent must.

        Raises:
            StorageError: The directory cannot be written.
        """
        create_wal(directory)

    @classmethod
    def open(cls, directory: Path, limits: WalLimits | None = None, durable_index: int = 0) -> Self:
        """Opens and verifies an existing log.

        Args:
            directory: The directory of the log.
            limits: The limits for memory and segments.
            durable_index: The last entry that the state contains durably. If older entries are
                damaged, the log drops them.

        Raises:
            DiskDamaged: The log is damaged or missing.
            StorageError: The files cannot be opened, or a later version wrote them.
        """
        files = DirectoryFiles(directory)
        try:
            return cls(directory, files, limits or WalLimits(), durable_index)
        except OSError as error:
            files.close()
            if error.errno == errno.EIO:
                raise damaged(directory, f"the log cannot be read ({error})") from error
            raise unusable(directory, "open the log", error) from error
        except BaseException:
            files.close()
            raise

    # -- reading ----------------------------------------------------------------------------

    def far_back(self, size_bytes: int) -> tuple[int, int]:
        """See `LogStore.far_back`."""
        return (self._segments or self._refuse()).far_back(size_bytes)

    def file_end(self, index: int) -> int | None:
        """See `LogStore.file_end`."""
        return (self._segments or self._refuse()).file_end(index)

    def term_at(self, index: int) -> int | None:
        """See `LogStore.term_at`."""
        segments = self._segments or self._refuse()
        if index == self.last_index:
            return self.last_term
        if index == self.first_index - 1:
            return self._base_term
        if not self.first_index <= index <= self.last_index:
            return None
        entry = self._tail.get(index)
        if entry is None:
            with self._failing("reading the log"):
                entry = segments.read(index)
        return entry.term

    def entries(self, start: int, bytes_max: int) -> list[LogEntry]:
        """See `LogStore.entries`."""
        segments = self._segments or self._refuse()
        if self._newest is not None and self.first_index <= start == self.last_index:
            return [self._newest]
        if start < self.first_index:
            raise ValueError(f"entry {start} was dropped; the log begins at {self.first_index}")
        end = self.last_index + 1
        in_memory = max(start, self._tail.first_index)
        found: list[LogEntry] = []
        if start < in_memory:
            stored = (segments.read(index) for index in range(start, in_memory))
            with self._failing("reading the log"):
                found, bytes_max = _take(stored, bytes_max, found)
        if len(found) == in_memory - start and (bytes_max > 0 or not found):
            found, _ = _take(self._tail.run(in_memory, end), bytes_max, found)
        return found

    # -- changing ---------------------------------------------------------------------------

    def append(self, entries: Sequence[LogEntry]) -> None:
        """See `LogStore.append`."""
        if self._segments is None:
            self._refuse()
        index, term = self.last_index, self.last_term
        for entry in entries:
            if entry.index != index + 1 or entry.term < term:
                raise InvariantViolation(
                    f"entry {entry.index} of term {entry.term} cannot follow entry {index} of "
                    f"term {term}"
                )
            index, term = entry.index, entry.term
        self._tail.extend(entries)
        if entries:
            self.last_index, self.last_term, self._newest = index, term, entries[-1]
            self.dirty = True

    def truncate_from(self, index: int) -> None:
        """See `LogStore.truncate_from`."""
        if self._segments is None:
            self._refuse()
        if index <= self.commit_index:
            raise InvariantViolation(
                f"entry {index} must not be removed: the log is committed up to {self.commit_index}"
            )
        if index > self.last_index:
            return
        last_term = self.term_at(index - 1)
        if last_term is None:
            raise InvariantViolation(f"the log does not reach back to entry {index - 1}")
        self._tail.cut_from(index)
        self._newest = None
        self.last_index, self.last_term = index - 1, last_term
        self.synced_index = min(self.synced_index, index - 1)
        self.dirty = True

    def drop_through(self, index: int) -> None:
        """See `LogStore.drop_through`."""
        if self._segments is None:
            self._refuse()
        if index < self.first_index:
            return
        base_term = self.term_at(index)
        if base_term is None or index > self.commit_index:
            raise InvariantViolation(
                f"entries up to {index} cannot be dropped: the log ends at {self.last_index} and "
                f"is committed up to {self.commit_index}"
            )
        self.first_index, self._base_term = index + 1, base_term
        self.synced_index = max(self.synced_index, index)
        self.dirty = True

    def reset(self, index: int, term: int) -> None:
        """See `LogStore.reset`."""
        if self._segments is None:
            self._refuse()
        if index < self.commit_index:
            raise InvariantViolation(
                f"the log is committed up to {self.commit_index} and cannot restart after {index}"
            )
        self._tail.restart(index + 1)
        self._newest = None
        self.first_index, self._base_term = index + 1, term
        self.last_index, self.last_term = index, term
        self.commit_index = self.synced_index = index
        self.dirty = True

    def save_vote(self, term: int, voted_for: str | None) -> None:
        """See `LogStore.save_vote`."""
        if self._segments is None:
            self._refuse()
        if (term, voted_for) == (self.term, self.voted_for):
            return
        if term < self.term or (term == self.term and self.voted_for is not None):
            raise InvariantViolation(
                f"term {self.term} with a vote for {self.voted_for} cannot become term {term} "
                f"with a vote for {voted_for}"
            )
        self.term, self.voted_for = term, voted_for
        self.dirty = True

    def save_commit(self, index: int) -> None:
        """See `LogStore.save_commit`. The next record writes it to the disk."""
        if self._segments is None:
            self._refuse()
        if not self.commit_index <= index <= self.last_index:
            raise InvariantViolation(
                f"the commit index cannot go from {self.commit_index} to {index} in a log that "
                f"ends at {self.last_index}"
            )
        self.commit_index = index

    # -- the disk ---------------------------------------------------------------------------

    def sync(self) -> None:
        """See `LogStore.sync`."""
        segments = self._segments or self._refuse()
        if not self.dirty:
            return
        added = self._tail.run(self.synced_index + 1, self.last_index + 1)
        try:  # not `_failing`: a context manager is slow, and every commit runs this code
            segments.append(self._meta(), added)
        except (OSError, MemoryError) as error:
            raise self._failed("writing the log", error) from error
        self.synced_index = self.last_index
        self.dirty = False
        self._tail.shrink(self.last_index + 1)

    def mark(self) -> None:
        """See `LogStore.mark`."""
        segments = self._segments or self._refuse()
        with self._failing("writing the high-water mark of the log"):
            segments.mark()

    def verify(self) -> int:
        """See `LogStore.verify`."""
        return (self._segments or self._refuse()).verify_next()

    def rewrite(self) -> None:
        """See `LogStore.rewrite`."""
        segments = self._segments or self._refuse()
        self.sync()
        entries = self.entries(self.first_index, sys.maxsize)
        with self._failing("rewriting the log"):
            segments.append(self._meta(), entries, new_segment=True)
            segments.repair_mark()

    def close(self) -> None:
        """See `LogStore.close`."""
        segments, self._segments = self._segments, None
        try:
            if segments is not None:
                with self._failing("closing the log"):
                    segments.mark_both()
        finally:
            self._files.close()

    def _refuse(self) -> NoReturn:
        if self._failure:
            raise DiskFailed(self._failure)
        raise StorageError(f"{self._directory}: the log is closed")

    @contextmanager
    def _failing(self, doing: str) -> Iterator[None]:
        """Turns an error into `DiskFailed`, after which the log refuses every call."""
        try:
            yield
        except (OSError, MemoryError) as error:
            raise self._failed(doing, error) from error

    def _failed(self, doing: str, error: Exception) -> StorageError:
        failure = failed(self._directory, doing, error)
        self._failure, self._segments = failure.message, None
        return failure

    def _meta(self) -> WalMeta:
        vote = self.term, self.voted_for
        return WalMeta(*vote, self.commit_index, self.first_index, self._base_term, self.last_index)


class Segments:
    """The segment files of an open log.

    New records go to the newest segment until it is full. The oldest segment is removed once it has
    no valid entry left. Invariant: segments are removed only after the record that made them
    obsolete is durable.
    """

    def __init__(
        self, files: WalFiles, directory: Path, recovered: RecoveredWal, segment_bytes: int
    ) -> None:
        self._files = files
        self._directory = directory
        self._log_id = recovered.log_id
        self._segments = recovered.segments
        self._sequence = recovered.sequence
        self._checksum = recovered.checksum
        self._marked = recovered.marked
        self._segment_bytes = segment_bytes
        self._verified = ""  # the last segment that this pass has verified

    def far_back(self, size_bytes: int) -> tuple[int, int]:
        """See `LogStore.far_back`. Cuts only at the end of a segment."""
        behind = 0
        for segment in reversed(self._segments):
            if behind >= size_bytes and segment.offsets:
                return segment.end_index - 1, behind
            behind += segment.size
        return 0, behind

    def file_end(self, index: int) -> int | None:
        """See `LogStore.file_end`."""
        ends = (segment.end_index - 1 for segment in self._segments[:-1])
        return next((end for end in ends if end >= index), None)

    def append(
        self, meta: WalMeta, added: Sequence[LogEntry], *, new_segment: bool = False
    ) -> None:
        """Writes and syncs one record with new entries and metadata.

        Args:
            meta: The metadata after this record.
            added: The new entries; the last one has the index `meta.last_index`.
            new_segment: Whether to begin a new segment, even if the newest one has room.

        Raises:
            OSError: The write failed. The record may or may not be on the disk.
        """
        sequence = self._sequence + 1
        data, checksum, offsets = encode_record(self._log_id, sequence, self._checksum, meta, added)
        newest = self._segments[-1]
        if new_segment or newest.size + len(data) > self._segment_bytes:
            head = encode_segment_head(self._log_id, sequence)
            newest = Segment(
                segment_name(sequence), len(head), written=(len(head), zlib.crc32(head))
            )
            self._files.create(newest.name, head + data)
            self._segments.append(newest)
        else:
            self._files.write(newest.name, newest.size, data)
        self._sequence, self._checksum = sequence, checksum
        index_entries(self._segments, meta.last_index, [newest.size + at for at in offsets])
        newest.size += len(data)
        if (so_far := newest.written[1]) >= 0:
            newest.written = newest.size, zlib.crc32(data, so_far)
        self._drop_before(meta.first_index)

    def verify_next(self) -> int:
        """See `LogStore.verify`."""
        segment = next((each for each in self._segments[:] if each.name > self._verified), None)
        self._verified = "" if segment is None else segment.name
        if segment is None:
            if not self._has_mark():
                raise damaged(self._directory / MARK, "it is missing or cannot be read")
            return 0
        size, checksum = segment.written
        # A segment leaves the list before its file is removed.
        if self._files.checksum(segment.name, size) != checksum and segment in self._segments[:]:
            raise damaged(self._directory / segment.name, "it does not match its checksum")
        return size

    def mark(self) -> None:
        """Writes the high-water mark to the older of its two places.

        Does nothing once both are current. An idle log therefore survives the loss of either place.

        Raises:
            OSError: The disk failed.
        """
        older = min(MARK_PLACES, key=self._marked.__getitem__)
        if self._marked[older] < self._sequence:
            self._write_mark(older)

    def mark_both(self) -> None:
        """Brings both places up to date."""
        for _ in MARK_PLACES:
            self.mark()

    def rewrite_mark(self) -> None:
        """Writes both places even if they look current: readable data need not be durable.

        The newer place may be the only good one, so it is synced first and overwritten last.
        """
        self._files.sync(MARK)
        for place in sorted(MARK_PLACES, key=self._marked.__getitem__):
            self._write_mark(place)

    def repair_mark(self) -> None:
        """Creates the file of the mark again if a start could not read it. Raises `OSError`."""
        if not self._has_mark():
            self._files.remove(MARK)
            write_mark(self._files, self._log_id, self._sequence)
            self._marked = dict.fromkeys(MARK_PLACES, self._sequence)

    def read(self, index: int) -> LogEntry:
        """Reads a valid entry and verifies its checksum.

        Raises:
            DiskDamaged: The entry differs from what was written.
            OSError: The disk failed.
        """
        segment = next(s for s in reversed(self._segments) if s.first_index <= index < s.end_index)
        offset = segment.offsets[index - segment.first_index]
        try:
            data = self._files.read_at(segment.name, offset, _READ_BYTES)
            size = entry_bytes(data)
            if size > len(data):
                # Do not read beyond the segment if the length is damaged.
                size = min(size, segment.size - offset)
                data = self._files.read_at(segment.name, offset, size)
            return decode_entry(index, data, 0, len(data))
        except BadRecord as error:
            raise damaged(self._directory / segment.name, str(error)) from error

    def read_newest(self, first: int, last: int, bytes_max: int) -> list[LogEntry]:
        """The newest entries from `first` to `last` that fit into `bytes_max`, oldest first.

        Raises the same errors as `read`.
        """
        newest: list[LogEntry] = []
        for index in range(last, first - 1, -1):
            entry = self.read(index)
            bytes_max -= len(entry.command)
            if bytes_max < 0:
                break
            newest.append(entry)
        return newest[::-1]

    def _has_mark(self) -> bool:
        return any(marked_places(self._files.read_back(MARK)).values())

    def _write_mark(self, place: int) -> None:
        self._files.write(MARK, place, encode_mark(self._log_id, self._sequence))
        self._marked[place] = self._sequence

    def _drop_before(self, index: int) -> None:
        while len(self._segments) > 1 and self._segments[0].end_index <= index:
            self._files.remove(self._segments.pop(0).name)


class _Tail:
    """The newest entries in memory, so that replication rarely reads the disk.

    Invariant: the entries have no gap and end at the log's last one. Entries that are not durable
    yet always stay. When the size exceeds the limit, the oldest durable entries leave first.
    """

    def __init__(self, bytes_max: int, next_index: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        # Entries before `_head` have left. They are deleted once they outnumber the others, so that
        # removing an entry takes constant time on average.
        self._entries: list[LogEntry] = []
        self._head = 0
        # The index of the oldest entry in the tail, or of the next entry if the tail is empty.
        self.first_index = next_index

    def get(self, index: int) -> LogEntry | None:
        """The entry at `index`, or None if it is not in the tail."""
        at = self._head + index - self.first_index
        if index < self.first_index or at >= len(self._entries):
            return None
        return self._entries[at]

    def run(self, start: int, stop: int) -> Sequence[LogEntry]:
        """The entries from `start` up to but excluding `stop`. All of them must be in the tail."""
        offset = self._head - self.first_index
        return self._entries[start + offset : stop + offset]

    def extend(self, entries: Sequence[LogEntry]) -> None:
        """Appends the next entries."""
        self._entries.extend(entries)
        self._bytes += _cost(entries)

    def cut_from(self, index: int) -> None:
        """Removes the entries at `index` and later."""
        at = self._head + max(index - self.first_index, 0)
        self._bytes -= _cost(self._entries[at:])
        del self._entries[at:]
        self.first_index = min(self.first_index, index)

    def restart(self, next_index: int) -> None:
        """Removes all entries and continues at `next_index`."""
        self._entries, self._head, self._bytes = [], 0, 0
        self.first_index = next_index

    def shrink(self, keep_from: int) -> None:
        """Removes the oldest entries until the rest fits the limit, but only before `keep_from`."""
        while self._bytes > self._bytes_max and self.first_index < keep_from:
            if self._head >= len(self._entries):
                break
            self._bytes -= _cost([self._entries[self._head]])
            self._head += 1
            self.first_index += 1
        if self._head > len(self._entries) // 2:
            del self._entries[: self._head]
            self._head = 0


def _cost(entries: Sequence[LogEntry]) -> int:
    cost = _ENTRY_OVERHEAD_BYTES * len(entries)
    for entry in entries:
        cost += len(entry.command)
    return cost


def _take(
    entries: Iterable[LogEntry], room: int, found: list[LogEntry]
) -> tuple[list[LogEntry], int]:
    """Adds entries to `found` while they fit into `room` bytes, but at least one in total.

    Stops reading `entries` once the room is used up. Returns `found` and the remaining room.
    """
    for entry in entries:
        room -= len(entry.command)
        if room < 0 and found:
            break
        found.append(entry)
        if room <= 0:
            break
    return found, room
