"""Reads the commands of log entries, for programs that replay or inspect a log."""

from namestore.server.core.commands import ENTRY_VERSION, Entry, decode_entry
from namestore.server.engines.raft.raft import KIND_COMMANDS, KIND_MEMBERSHIP, KIND_NOTHING
from namestore.server.storage.errors import UnknownFormat
from namestore.server.storage.interfaces import LogEntry


def content_of(entry: LogEntry) -> Entry | None:
    """Returns the time and the commands of an entry, or None if it is one of Raft's own.

    The file that the entry comes from has a checksum. So an unknown kind or format is no damage.

    Raises:
        UnknownFormat: A newer version of namestore has written the entry.
        InvariantViolation: The entry is invalid.
    """
    kind, data = entry.command[0], entry.command[1:]
    if kind in (KIND_NOTHING, KIND_MEMBERSHIP):
        return None
    if kind != KIND_COMMANDS:
        raise _newer(entry, f"has the unknown kind {kind}")
    if data and data[0] > ENTRY_VERSION:
        raise _newer(entry, f"has format {data[0]}, and this version reads up to {ENTRY_VERSION}")
    return decode_entry(data)


def _newer(entry: LogEntry, finding: str) -> UnknownFormat:
    return UnknownFormat(
        f"a newer version of namestore wrote entry {entry.index} of the log, which {finding}. "
        "Keep the data, and upgrade namestore"
    )
