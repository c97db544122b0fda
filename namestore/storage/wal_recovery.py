"""Opens a WAL after a restart, and distinguishes torn writes from damage.

A crash can leave the newest record incomplete. That record was never acknowledged, so the recovery
cuts it off. Any other difference from what was written is damage. The node must then not take part,
because it may have acknowledged the missing data. Two facts distinguish the cases:

- The log writes a record only after the previous one is durable. A bad record that is followed by
  another one is therefore damage.
- The high-water mark names a record that was durable, usually the newest one of a heartbeat ago. If
  the log ends before that record, its end is lost.

The recovery cannot detect the loss of durable records after the mark if no part of them is
readable.
"""

from __future__ import annotations

import secrets
from dataclasses import dataclass
from pathlib import Path

from namestore.errors import DiskDamaged
from namestore.storage.errors import damaged, newer_format, unusable
from namestore.storage.files import DirectoryFiles, WalFiles, creating_directory
from namestore.storage.wal_format import (
    MARK,
    MARK_PLACES,
    SEGMENT_HEAD_BYTES,
    WAL_FORMAT,
    BadRecord,
    NewerFormat,
    Segment,
    WalMeta,
    decode_mark,
    decode_record,
    decode_segment_head,
    encode_mark,
    encode_record,
    encode_segment_head,
    find_record_after,
    index_entries,
    is_segment,
    marked_places,
    segment_name,
    verify_meta,
)

_FIRST = 1


@dataclass(frozen=True, slots=True)
class RecoveredWal:
    """A verified log, ready to continue.

    Attributes:
        log_id: The id of the log.
        segments: The segments, oldest first; at least one.
        sequence: The sequence number of the newest record.
        checksum: The checksum of the newest record.
        marked: The sequence number in each place of the mark; 0 if it is unreadable.
        meta: The metadata of the newest record.
    """

    log_id: int
    segments: list[Segment]
    sequence: int
    checksum: int
    marked: dict[int, int]
    meta: WalMeta


def create_wal(directory: Path) -> None:
    """Creates an empty log. After a crash it is either complete or absent.

    Raises:
        StorageError: The directory cannot be written.
    """
    try:
        with creating_directory(directory) as temporary:
            files = DirectoryFiles(temporary)
            try:
                write_empty(files, secrets.randbits(64))
            finally:
                files.close()
    except OSError as error:
        raise unusable(directory, "create the log", error) from error


def write_empty(files: WalFiles, log_id: int) -> None:
    """Writes the files of an empty log."""
    record = encode_record(log_id, _FIRST, 0, WalMeta(), ())[0]
    files.create(segment_name(_FIRST), encode_segment_head(log_id, _FIRST) + record)
    mark = encode_mark(log_id, _FIRST)
    files.create(MARK, mark.ljust(MARK_PLACES[1], b"\x00") + mark)


def recover(files: WalFiles, directory: Path) -> RecoveredWal:
    """Verifies all valid data of a log, and cuts off a torn end.

    Args:
        files: The files of the log.
        directory: The directory of the log, for error messages.

    Raises:
        DiskDamaged: The log differs from what was written, or a later version wrote it. The files
            are unchanged.
        OSError: The files cannot be read, or the torn end cannot be cut off.
    """
    return _Recovery(files, directory).run()


class _Recovery:
    """The recovery of one log. Call `run` once."""

    def __init__(self, files: WalFiles, directory: Path) -> None:
        self._files = files
        self._directory = directory
        self._log_id = self._marked = 0
        self._places: dict[int, int] = {}
        self._segments: list[Segment] = []
        self._meta = WalMeta()
        # The values of the newest record; 0 before the first one.
        self._sequence = self._checksum = 0
        # The offset and bytes of the newest record, with the segment's header if it is the first.
        self._end: tuple[int, bytes] = (0, b"")
        # The files with invalid data, and the size to keep. They are cut only after everything else
        # has been verified.
        self._superfluous: dict[str, int] = {}

    def run(self) -> RecoveredWal:
        segment_names = [name for name in self._files.names() if is_segment(name)]
        if not segment_names:
            raise damaged(self._directory, "the log is missing, although the node has run before")
        self._read_mark()
        for name in segment_names:
            self._read_segment(name, newest=name == segment_names[-1])
        self._leave_out_empty()
        if self._sequence < self._marked:
            raise self._damaged(
                segment_names[-1],
                f"the log ends with record {self._sequence}, but record {self._marked} was durable",
            )
        self._check_entries()
        self._settle()
        newest = self._sequence, self._checksum
        return RecoveredWal(self._log_id, self._segments, *newest, self._places, self._meta)

    def _settle(self) -> None:
        """Removes invalid data, and makes the newest record durable.

        A readable record is not necessarily durable: the previous process may have died before its
        sync, or the sync may have failed, which the system reports only once. The recovery
        therefore writes the record again.
        """
        for name, size in self._superfluous.items():
            if size:
                self._files.cut(name, size)
            else:
                self._files.remove(name)
        newest = self._segments[-1].name
        self._files.write(newest, *self._end)
        self._files.sync(newest)

    def _read_mark(self) -> None:
        try:
            data = self._files.read(MARK)
            self._log_id, self._marked = decode_mark(data)
            self._places = marked_places(data)
        except FileNotFoundError:
            raise self._damaged(MARK, "this file is missing") from None
        except BadRecord as error:
            raise self._damaged(MARK, str(error)) from error

    def _read_segment(self, name: str, newest: bool) -> None:
        data = self._files.read(name)
        try:
            first = self._check_head(name, data)
        except NewerFormat as error:
            raise newer_format(self._directory / name, error.found, WAL_FORMAT) from error
        except BadRecord as error:
            self._end_at(name, data, 0, newest, error)
            return
        if first != self._sequence + 1:
            self._forget_older()
        self._segments.append(Segment(name, SEGMENT_HEAD_BYTES))
        self._sequence = first - 1
        self._read_records(name, data, newest)

    def _check_head(self, name: str, data: bytes) -> int:
        log_id, first = decode_segment_head(data)
        if log_id != self._log_id:
            raise self._damaged(name, "it belongs to another log")
        if name != segment_name(first):
            raise self._damaged(name, f"it begins with record {first}")
        return first

    def _read_records(self, name: str, data: bytes, newest: bool) -> None:
        segment = self._segments[-1]
        while segment.size < len(data):
            if not data[segment.size] and not data[segment.size :].strip(b"\x00"):
                return  # only preallocated zeros remain
            try:
                record = decode_record(self._log_id, data, segment.size)
                if record.sequence != self._sequence + 1:
                    raise BadRecord(f"record {record.sequence} follows record {self._sequence}")
                if self._checksum and record.previous != self._checksum:
                    raise BadRecord(
                        f"record {record.sequence} was written after a different record"
                    )
            except BadRecord as error:
                self._end_at(name, data, segment.size, newest, error)
                return
            index_entries(self._segments, record.meta.last_index, record.offsets)
            begin = segment.size if segment.size > SEGMENT_HEAD_BYTES else 0
            self._end = begin, data[begin : record.end]
            self._sequence, self._checksum = record.sequence, record.checksum
            self._meta, segment.size = record.meta, record.end

    def _end_at(self, name: str, data: bytes, size: int, newest: bool, error: BadRecord) -> None:
        """Handles invalid data from `size` on: cuts off a torn write, or raises for damage."""
        expected = self._sequence + 1
        was_durable = (
            not newest
            or expected <= self._marked
            or find_record_after(self._log_id, data, size, expected) is not None
        )
        if was_durable:
            raise self._damaged(name, f"{error}, although it was durable") from error
        if not size and name != segment_name(expected):
            raise self._damaged(name, str(error)) from error
        self._superfluous[name] = size

    def _leave_out_empty(self) -> None:
        """Drops an empty newest segment, whose creation was interrupted by a crash."""
        newest = self._segments[-1]
        if newest.size > SEGMENT_HEAD_BYTES:
            return
        self._segments.pop()
        if not self._segments:
            raise self._damaged(newest.name, "it contains no complete record")
        self._superfluous[newest.name] = 0

    def _forget_older(self) -> None:
        """Drops the segments before a gap. They had been removed, but a crash restored some.

        If one of their entries is still valid, `_check_entries` reports it as missing.
        """
        self._superfluous.update((segment.name, 0) for segment in self._segments)
        self._segments.clear()
        self._checksum = 0

    def _check_entries(self) -> None:
        """Checks that no entry is missing between the first and the last one."""
        last = self._segments[-1].name
        try:
            verify_meta(self._meta)
        except BadRecord as error:
            raise self._damaged(last, str(error)) from error
        expected = self._meta.first_index
        for segment in self._segments:
            if segment.first_index <= expected < segment.end_index:
                expected = segment.end_index
        if expected <= self._meta.last_index:
            raise self._damaged(
                last,
                f"entry {expected} is missing, but the log continues to {self._meta.last_index}",
            )

    def _damaged(self, name: str, finding: str) -> DiskDamaged:
        return damaged(self._directory / name, finding)
