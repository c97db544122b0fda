"""Checksums of RocksDB's files, for verifying them in the background.

RocksDB verifies a block only when it reads it, and its caches hide damage on the disk. But its
files never change, or only grow. So this module records the checksum of each new file, and later
compares the disk with it. That costs no work per key, and does not hold the interpreter lock.
"""

import time
from collections.abc import Callable, Collection
from contextlib import suppress
from math import inf
from pathlib import Path
from zlib import crc32

from msgspec import MsgspecError
from msgspec.msgpack import Decoder, encode

from namestore.server.storage.files import checksum_of

_FILE = "CHECKSUMS"
_CRC_BYTES = 4

# By the name of a file: a size, and the CRC-32 of that many bytes from its beginning.
_Known = dict[str, tuple[int, int]]
# Returns the names of the files that the database uses now.
Live = Callable[[], Collection[str]]
_decode = Decoder(_Known).decode


class FileChecksums:
    """The checksums of one database's files. Not thread-safe.

    They are stored beside the files, to find damage that occurs while the node is stopped. That
    needs no sync: if they are lost, they are computed again.

    Args:
        directory: The directory of the database.
        names: The files that the database uses. It may reuse the names of others.
    """

    def __init__(self, directory: Path, names: Collection[str]) -> None:
        self._directory = directory
        self._known = {name: value for name, value in self._load().items() if name in names}
        self._verified = ""  # the last file that this pass has verified

    def record_new(self, live: Live, seconds_max: float = inf) -> None:
        """Records the checksums of new files, which are usually still in the system's cache."""
        names, until = live(), time.monotonic() + seconds_max
        known = {name: value for name, value in self._known.items() if name in names}
        for name in sorted(set(names) - set(known)):
            if time.monotonic() >= until:
                break
            with suppress(OSError):  # a compaction may have removed it; otherwise, try again later
                size = (self._directory / name).stat().st_size
                if (checksum := checksum_of(self._directory / name, size, cached=True)) is not None:
                    known[name] = size, checksum
        if known != self._known:
            self._known = known
            data = encode(known)
            with suppress(OSError):
                (self._directory / _FILE).write_bytes(_crc(data) + data)

    def verify_next(self, live: Live) -> tuple[int, str]:
        """Reads the next file from the disk.

        Returns:
            Its size, or 0 at the end of a pass, and a description of its damage, or "".

        Raises:
            OSError: The file cannot be read for another reason than damage.
        """
        name = self._verified = min(
            (name for name in self._known if name > self._verified), default=""
        )
        if not name:
            return 0, ""
        size, checksum = self._known[name]
        path = self._directory / name
        if checksum_of(path, size) != checksum and name in live():
            return size, f"{name} is missing or does not match its checksum"
        with suppress(OSError):
            if path.stat().st_size > size:
                del self._known[name]  # it has grown: record it again
        return max(1, size), ""

    def _load(self) -> _Known:
        with suppress(OSError, MsgspecError):
            stored = (self._directory / _FILE).read_bytes()
            if stored[:_CRC_BYTES] == _crc(stored[_CRC_BYTES:]):
                return _decode(stored[_CRC_BYTES:])
        return {}


def _crc(data: bytes) -> bytes:
    return crc32(data).to_bytes(_CRC_BYTES, "big")
