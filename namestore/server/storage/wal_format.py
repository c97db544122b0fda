"""The on-disk format of the WAL: segments of records, and a high-water mark.

A segment is a file named after the sequence number of its first record. It begins with a header:

| bytes | content                                                                  |
|-------|--------------------------------------------------------------------------|
| 8     | `SEGMENT_MAGIC`                                                          |
| 4     | crc32 of the rest of this header                                         |
| 4     | `WAL_FORMAT`                                                             |
| 8     | log id: a random number that identifies the log                          |
| 8     | sequence number of the first record                                      |

Records follow, numbered without a gap across all segments. Each record contains the changes of one
`sync`, and all metadata that is needed to continue from it:

| bytes | content                                                                  |
|-------|--------------------------------------------------------------------------|
| 4     | `RECORD_MAGIC`                                                           |
| 4     | crc32 of the log id and of the following fields, up to the entries       |
| 8     | sequence number                                                          |
| 4     | crc32 of the previous record, to detect records of a diverged copy       |
| 4     | crc32 over the headers of the entries                                    |
| 4     | size of the metadata                                                     |
| 4     | number of entries; the last one's index is the metadata's `last_index`   |
| 4     | size of the entries                                                      |
| ...   | `WalMeta` in MessagePack                                                 |
| ...   | entries: crc32 (4), size of the command (4), term (8), command           |

The crc32 of an entry covers its index, term and command, which reveals an entry in the wrong place.
The entries of a record replace all earlier entries from its first index on. Numbers are big-endian.
A change of the layout needs a new `WAL_FORMAT`, and old formats must stay readable.
"""

import struct
import zlib
from array import array
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec import MsgspecError
from msgspec.msgpack import Decoder

from namestore.server.core.values import encode
from namestore.server.storage.interfaces import LogEntry

WAL_FORMAT = 1

SEGMENT_MAGIC = b"nswal\r\n\x1a"
RECORD_MAGIC = b"\xd7rec"
MARK = "mark"
# The mark is stored in two sectors, because a torn write can destroy one of them.
MARK_PLACES = (0, 4096)

_SUFFIX = ".wal"
_SECTOR_BYTES = 512
_SEGMENT_HEAD = struct.Struct(">8sIIQQ")
_RECORD_HEAD = struct.Struct(">4sIQIIIII")
_ENTRY_HEAD = struct.Struct(">IIQ")
_INDEX_AND_TERM = struct.Struct(">QQ")
_MARK = struct.Struct(">IQQ")
# Where the part covered by each checksum begins.
_SEGMENT_COVERED_AT, _RECORD_COVERED_AT, _MARK_COVERED_AT = 12, 8, 4
# Callers choose the content of entries, which the search for records also reads. Records that claim
# a larger size for their metadata are refused before anything is computed from it.
_META_BYTES_MAX = 1024

SEGMENT_HEAD_BYTES = _SEGMENT_HEAD.size
ENTRY_HEAD_BYTES = _ENTRY_HEAD.size
MARK_BYTES = _MARK.size


class WalMeta(NamedTuple):
    """The metadata in a record.

    Attributes:
        term: The current term.
        voted_for: The node that received the vote in that term.
        commit_index: Invariant: first_index - 1 <= commit_index <= last_index.
        first_index: The index of the oldest valid entry. The files may contain older ones.
        base_term: The term of the entry before `first_index`.
        last_index: The index of the newest valid entry.
    """

    term: int = 0
    voted_for: str | None = None
    commit_index: int = 0
    first_index: int = 1
    base_term: int = 0
    last_index: int = 0


_decode_fields = Decoder(WalMeta).decode


class BadRecord(ValueError):
    """The bytes differ from what was written. The text describes the difference."""


class NewerFormat(ValueError):
    """A later version of namestore wrote the data. `found` is its format."""

    def __init__(self, found: object) -> None:
        super().__init__(f"format {found}")
        self.found = found


# -- segments ---------------------------------------------------------------------------------


def segment_name(sequence: int) -> str:
    """The file name of the segment that begins with a record. Names sort by sequence number."""
    return f"{sequence:020d}{_SUFFIX}"


def is_segment(name: str) -> bool:
    """Whether a file name is that of a segment."""
    number = name.removesuffix(_SUFFIX)
    return number.isdecimal() and name == segment_name(int(number))


def encode_segment_head(log_id: int, sequence: int) -> bytes:
    """Encodes the header of the segment that begins with record `sequence`."""
    head = _SEGMENT_HEAD.pack(SEGMENT_MAGIC, 0, WAL_FORMAT, log_id, sequence)
    checksum = zlib.crc32(head[_SEGMENT_COVERED_AT:])
    return _SEGMENT_HEAD.pack(SEGMENT_MAGIC, checksum, WAL_FORMAT, log_id, sequence)


def decode_segment_head(data: bytes) -> tuple[int, int]:
    """Decodes a segment's header: the log id, and the sequence number of the first record.

    Raises:
        BadRecord: The data is not the beginning of a segment.
        NewerFormat: A later version wrote it.
    """
    if len(data) < SEGMENT_HEAD_BYTES:
        raise BadRecord("it is too short for a segment of the log")
    magic, checksum, found, log_id, sequence = _SEGMENT_HEAD.unpack_from(data)
    covered = data[_SEGMENT_COVERED_AT:SEGMENT_HEAD_BYTES]
    if magic != SEGMENT_MAGIC or checksum != zlib.crc32(covered):
        raise BadRecord("its header is not that of a log segment")
    if found != WAL_FORMAT:
        raise NewerFormat(found)
    return log_id, sequence


@dataclass(slots=True, eq=False)
class Segment:
    """One segment file and the positions of its valid entries.

    Attributes:
        name: The file name.
        size: The number of bytes written. Preallocated zeros may follow.
        first_index: The index of the first entry in `offsets`.
        offsets: The offsets of consecutive entries.
        written: A size, and the CRC-32 of that many bytes as they were written; -1 if they are
            known to be damaged. One value, because another thread reads it.
    """

    name: str
    size: int
    first_index: int = 1
    offsets: array[int] = field(default_factory=lambda: array("Q"))
    written: tuple[int, int] = (0, 0)

    @property
    def end_index(self) -> int:
        """The index after the last entry; 0 if there are no entries."""
        return self.first_index + len(self.offsets) if self.offsets else 0

    def add(self, index: int, offsets: Sequence[int]) -> None:
        """Adds entries from `index` on, which replace existing entries from there on."""
        if self.first_index <= index <= self.end_index:
            del self.offsets[index - self.first_index :]
        else:
            del self.offsets[:]
        if not self.offsets:
            self.first_index = index
        self.offsets.extend(offsets)


def index_entries(segments: Sequence[Segment], last_index: int, offsets: Sequence[int]) -> None:
    """Records the positions of the newest record's entries in the last segment.

    The last entry has the index `last_index`. The entries replace earlier ones from their first
    index on.
    """
    index = last_index - len(offsets) + 1
    for segment in segments[:-1]:
        if segment.end_index > index:
            segment.add(index, ())
    segments[-1].add(index, offsets)


# -- records ----------------------------------------------------------------------------------


class WalRecord(NamedTuple):
    """A decoded record.

    Attributes:
        sequence: The sequence number.
        checksum: The checksum.
        previous: The checksum of the previous record.
        meta: The metadata as of this record.
        offsets: The offset of each entry in the segment.
        end: The offset of the next record.
    """

    sequence: int
    checksum: int
    previous: int
    meta: WalMeta
    offsets: list[int]
    end: int


def encode_record(
    log_id: int, sequence: int, previous: int, meta: WalMeta, added: Sequence[LogEntry]
) -> tuple[bytes, int, list[int]]:
    """Encodes a record.

    Args:
        log_id: The id of the log.
        sequence: The sequence number of the record.
        previous: The checksum of the previous record; 0 for the first one.
        meta: The metadata as of this record.
        added: The new entries; the last one has the index `meta.last_index`.

    Returns:
        The bytes, their checksum, and the offset of each entry in them.
    """
    fields = encode(meta)
    parts = [b"", fields]
    offsets = []
    offset = _RECORD_HEAD.size + len(fields)
    contents = 0
    for command, index, term in added:
        head = _ENTRY_HEAD.pack(_entry_checksum(index, term, command), len(command), term)
        contents = zlib.crc32(head, contents)
        parts += (head, command)
        offsets.append(offset)
        offset += ENTRY_HEAD_BYTES + len(command)
    size = offset - _RECORD_HEAD.size - len(fields)
    numbers = sequence, previous, contents, len(fields), len(added), size
    unsigned = _RECORD_HEAD.pack(RECORD_MAGIC, 0, *numbers)
    checksum = _record_checksum(log_id, unsigned, fields)
    parts[0] = _RECORD_HEAD.pack(RECORD_MAGIC, checksum, *numbers)
    return b"".join(parts), checksum, offsets


def decode_record(log_id: int, data: bytes, at: int) -> WalRecord:
    """Decodes the record at offset `at`, and verifies all of it.

    Raises:
        BadRecord: There is no complete record of this log.
    """
    head = _decode_record_head(log_id, data, at)
    offset = at + _RECORD_HEAD.size + head.meta_bytes
    end = offset + head.size
    if end > len(data):
        raise BadRecord(f"it ends within record {head.sequence}")
    offsets, contents = [], 0
    for index in range(head.meta.last_index - head.added + 1, head.meta.last_index + 1):
        offsets.append(offset)
        command = decode_entry(index, data, offset, end).command
        contents = zlib.crc32(data[offset : offset + ENTRY_HEAD_BYTES], contents)
        offset += ENTRY_HEAD_BYTES + len(command)
    if (offset, contents) != (end, head.contents):
        raise BadRecord(f"record {head.sequence} does not match the checksum of its entries")
    return WalRecord(head.sequence, head.checksum, head.previous, head.meta, offsets, end)


def find_record_after(log_id: int, data: bytes, at: int, sequence: int) -> tuple[int, int] | None:
    """Returns the offset and number of the next record after `at` numbered `sequence` or higher.

    It verifies only the header. That is enough to prove that all earlier records were once
    complete, because a record is written only after the previous one is durable.
    """
    while (at := data.find(RECORD_MAGIC, at + 1)) >= 0:
        try:
            found = _decode_record_head(log_id, data, at).sequence
        except BadRecord:
            continue
        if found >= sequence:
            return at, found
    return None


def may_be_torn(log_id: int, data: bytes, at: int) -> bool:
    """Whether an interrupted write explains the invalid record at `at`, or the header at 0.

    A disk writes whole sectors, and the log only writes over zeros. So a torn write leaves a file
    that ends early, or a sector in which the record has only zeros.
    """
    end = at + (_RECORD_HEAD.size if at else SEGMENT_HEAD_BYTES)
    if data[at:end].count(0) >= end - at - 1:
        return True  # no record begins here
    if at and end <= len(data):
        meta_bytes: int = _RECORD_HEAD.unpack_from(data, at)[5]
        end += meta_bytes if meta_bytes <= _META_BYTES_MAX else 0
        with suppress(BadRecord):
            end += _decode_record_head(log_id, data, at).size
    starts = at, *range(at - at % _SECTOR_BYTES + _SECTOR_BYTES, end, _SECTOR_BYTES)
    return end > len(data) or not all(
        data[start : start - start % _SECTOR_BYTES + _SECTOR_BYTES].strip(b"\x00")
        for start in starts
    )


class _RecordHead(NamedTuple):
    """The part of a record before its entries."""

    meta: WalMeta
    checksum: int
    sequence: int
    previous: int
    contents: int
    meta_bytes: int
    added: int
    size: int


def _decode_record_head(log_id: int, data: bytes, at: int) -> _RecordHead:
    if len(data) - at < _RECORD_HEAD.size:
        raise BadRecord("it ends within a record")
    magic, checksum, *numbers = _RECORD_HEAD.unpack_from(data, at)
    meta_bytes: int = numbers[3]
    if magic == RECORD_MAGIC and meta_bytes <= _META_BYTES_MAX:
        head = data[at : at + _RECORD_HEAD.size]
        fields = data[at + _RECORD_HEAD.size : at + _RECORD_HEAD.size + meta_bytes]
        if checksum == _record_checksum(log_id, head, fields):
            return _RecordHead(_decode_meta(fields), checksum, *numbers)
    raise BadRecord(f"there is no valid record of this log at byte {at}")


def _decode_meta(fields: bytes) -> WalMeta:
    try:
        return _decode_fields(fields)
    except (MsgspecError, ValueError) as error:
        raise BadRecord(f"term, vote and indexes cannot be read: {error}") from error


def _record_checksum(log_id: int, head: bytes, fields: bytes) -> int:
    covered = zlib.crc32(head[_RECORD_COVERED_AT:], zlib.crc32(log_id.to_bytes(8, "big")))
    return zlib.crc32(fields, covered)


def verify_meta(meta: WalMeta) -> None:
    """Checks that the indexes are consistent.

    Raises:
        BadRecord: They contradict each other.
    """
    if meta.last_index < meta.commit_index:
        raise BadRecord(
            f"the log ends at {meta.last_index}, but the entries up to {meta.commit_index} were "
            "committed"
        )
    if not 1 <= meta.first_index <= meta.last_index + 1:
        raise BadRecord(
            f"the range of entries from {meta.first_index} to {meta.last_index} is invalid"
        )


# -- entries ----------------------------------------------------------------------------------


def decode_entry(index: int, data: bytes, at: int, end: int) -> LogEntry:
    """Decodes the entry at offset `at`, which must end by `end`, and verifies its checksum.

    Raises:
        BadRecord: The data differs from what was written as entry `index`.
    """
    if end - at < ENTRY_HEAD_BYTES:
        raise BadRecord(f"entry {index} has an incomplete header")
    checksum, size, term = _ENTRY_HEAD.unpack_from(data, at)
    begin = at + ENTRY_HEAD_BYTES
    command = data[begin : begin + size]
    if begin + size > end or checksum != _entry_checksum(index, term, command):
        raise BadRecord(f"entry {index} does not match its checksum")
    return LogEntry(command, index, term)


def entry_bytes(data: bytes) -> int:
    """The size of the entry at the beginning of `data`, with its header; 0 if `data` is short."""
    if len(data) < ENTRY_HEAD_BYTES:
        return 0
    size: int = _ENTRY_HEAD.unpack_from(data)[1]
    return ENTRY_HEAD_BYTES + size


def _entry_checksum(index: int, term: int, command: bytes) -> int:
    return zlib.crc32(command, zlib.crc32(_INDEX_AND_TERM.pack(index, term)))


# -- the high-water mark ------------------------------------------------------------------------


def encode_mark(log_id: int, sequence: int) -> bytes:
    """Encodes a mark, which states that the records up to `sequence` are durable.

    The log writes it to the `MARK_PLACES` in turn. The higher number is valid.
    """
    covered = _MARK.pack(0, log_id, sequence)[_MARK_COVERED_AT:]
    return _MARK.pack(zlib.crc32(covered), log_id, sequence)


def decode_mark(data: bytes) -> tuple[int, int]:
    """Decodes the mark: the log id, and the higher sequence number of the two places.

    Raises:
        BadRecord: Neither place is readable.
    """
    sequence, log_id = max(_read_mark(data, place) for place in MARK_PLACES)
    if not sequence:
        raise BadRecord("both copies of the high-water mark are unreadable")
    return log_id, sequence


def marked_places(data: bytes) -> dict[int, int]:
    """The sequence number in each place of the mark; 0 if it is unreadable."""
    return {place: _read_mark(data, place)[0] for place in MARK_PLACES}


def _read_mark(data: bytes, place: int) -> tuple[int, int]:
    written = data[place : place + MARK_BYTES]
    if len(written) == MARK_BYTES:
        checksum, log_id, sequence = _MARK.unpack(written)
        if checksum == zlib.crc32(written[_MARK_COVERED_AT:]):
            return sequence, log_id
    return 0, 0
