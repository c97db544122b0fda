"""Durable file operations: atomic replacement of files, and synced writes for the WAL.

The WAL uses the disk only through `WalFiles`, with one call per operation. Tests can therefore
simulate a crash between any two operations.
"""

import errno
import os
import shutil
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

from namestore._platform import unix  # noqa: F401
from namestore._platform.disk import FULL_SYNC, sync_descriptor, sync_directory

# Only the owner may read the WAL: its content is enough to forge records.
_MODE = 0o600
# Files grow in larger steps than a write needs, so that most writes do not change the size.
_PREALLOCATED_BYTES = 256 * 1024
# The errors of file systems that do not support fallocate.
_NO_FALLOCATE = (errno.EINVAL, errno.EOPNOTSUPP, errno.ENOSYS)
_LOST = (errno.ENOENT, errno.EIO)
_READ_BYTES = 1024 * 1024


def sync_file(path: Path) -> None:
    """Makes the content of a file durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def checksum_of(path: Path, size: int, *, cached: bool = False) -> int | None:
    """Returns the CRC-32 of the first `size` bytes of a file; None if they are lost.

    Reads from the disk, not from the system's cache, unless `cached` is set.

    Raises:
        OSError: The file cannot be read for another reason, such as too many open files.
    """
    checksum = 0
    try:
        with path.open("rb", buffering=0) as file:
            if not cached:
                _evict(file.fileno(), size)
            while size and (data := file.read(min(size, _READ_BYTES))):
                checksum, size = zlib.crc32(data, checksum), size - len(data)
    except OSError as error:
        if error.errno not in _LOST:
            raise
        return None
    return None if size else checksum


def read_back(path: Path) -> bytes:
    """Reads a small file from the disk, not from the system's cache. Empty if it is lost.

    Raises:
        OSError: See `checksum_of`.
    """
    try:
        with path.open("rb") as file:
            _evict(file.fileno())
            return file.read()
    except OSError as error:
        if error.errno not in _LOST:
            raise
        return b""


def _evict(descriptor: int, size: int = 0) -> None:
    """Drops the first `size` bytes of a file from the system's cache; with 0, all of them."""
    if hasattr(os, "posix_fadvise"):
        os.posix_fadvise(descriptor, 0, size, os.POSIX_FADV_DONTNEED)


def write_atomically(path: Path, data: bytes) -> None:
    """Replaces the content of a file. After a crash it has either the old or the new content."""
    beside = path.with_name(path.name + ".new")
    with beside.open("wb") as file:
        file.write(data)
        file.flush()
        sync_descriptor(file.fileno())
    beside.replace(path)
    sync_directory(path.parent)


def remove_leftover(directory: Path) -> None:
    """Removes a directory if it exists, so that it can be created again.

    Raises:
        OSError: It cannot be removed. Its creation would report only that it exists, and not why.
    """
    with suppress(FileNotFoundError):
        shutil.rmtree(directory)


@contextmanager
def creating_directory(directory: Path) -> Iterator[Path]:
    """Creates a directory atomically: yields a temporary one, and renames it at the end.

    The caller must sync the files that it creates there. Raises `OSError`.
    """
    temporary = directory.with_name(directory.name + ".making")
    remove_leftover(temporary)
    temporary.mkdir()
    yield temporary
    temporary.rename(directory)
    sync_directory(directory.parent)


class WalFiles(Protocol):
    """The file operations of a WAL. Every method may raise OSError.

    When `create`, `write`, `cut` and `sync` return, their effect is on stable storage.
    """

    def names(self) -> list[str]:
        """The names of the files, sorted; empty if the directory does not exist."""
        ...

    def read(self, name: str) -> bytes:
        """Reads a whole file."""
        ...

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        """Reads up to `size` bytes; fewer at the end of the file."""
        ...

    def checksum(self, name: str, size: int) -> int | None:
        """See `checksum_of`. Thread-safe."""
        ...

    def read_back(self, name: str) -> bytes:
        """See `read_back`. Thread-safe."""
        ...

    def create(self, name: str, data: bytes) -> None:
        """Creates a file that does not exist."""
        ...

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Writes to an existing file. If the file grows, zeros may follow the data."""
        ...

    def cut(self, name: str, size: int) -> None:
        """Truncates a file."""
        ...

    def sync(self, name: str) -> None:
        """Makes the content and name of a file durable, even if another process wrote them."""
        ...

    def remove(self, name: str) -> None:
        """Removes a file. It may reappear after a crash."""
        ...

    def close(self) -> None:
        """Closes the open files."""
        ...


class DirectoryFiles:
    """Implements `WalFiles` for a directory. Opens each file only once.

    On Linux, a write is one system call (O_DSYNC), which releases the interpreter lock only once.
    It rarely changes the size of the file, which would make the file system sync its journal, too.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._open: dict[str, int] = {}
        self._sizes: dict[str, int] = {}

    def names(self) -> list[str]:
        """See `WalFiles.names`."""
        try:
            return sorted(path.name for path in self._directory.iterdir())
        except FileNotFoundError:
            return []

    def read(self, name: str) -> bytes:
        """See `WalFiles.read`."""
        return (self._directory / name).read_bytes()

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        """See `WalFiles.read_at`."""
        return os.pread(self._descriptor(name), size, offset)

    def checksum(self, name: str, size: int) -> int | None:
        """See `WalFiles.checksum`."""
        return checksum_of(self._directory / name, size)

    def read_back(self, name: str) -> bytes:
        """See `WalFiles.read_back`."""
        return read_back(self._directory / name)

    def create(self, name: str, data: bytes) -> None:
        """See `WalFiles.create`."""
        path = self._directory / name
        os.close(os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, _MODE))
        self.write(name, 0, data)
        sync_directory(self._directory)

    def write(self, name: str, offset: int, data: bytes) -> None:
        """See `WalFiles.write`."""
        descriptor = self._descriptor(name)
        if offset + len(data) > self._sizes[name]:
            self._preallocate(name, offset + len(data) + _PREALLOCATED_BYTES)
        written = os.pwrite(descriptor, data, offset)
        while written < len(data):  # the disk is almost full: the next write raises the error
            written += os.pwrite(descriptor, data[written:], offset + written)
        if FULL_SYNC is not None:
            sync_descriptor(descriptor)

    def cut(self, name: str, size: int) -> None:
        """See `WalFiles.cut`."""
        os.ftruncate(self._descriptor(name), size)
        sync_descriptor(self._descriptor(name))
        self._sizes[name] = size

    def sync(self, name: str) -> None:
        """See `WalFiles.sync`."""
        sync_file(self._directory / name)
        sync_directory(self._directory)

    def remove(self, name: str) -> None:
        """See `WalFiles.remove`."""
        self._sizes.pop(name, None)
        descriptor = self._open.pop(name, None)
        if descriptor is not None:
            os.close(descriptor)
        (self._directory / name).unlink(missing_ok=True)

    def close(self) -> None:
        """See `WalFiles.close`."""
        while self._open:
            os.close(self._open.popitem()[1])

    def _descriptor(self, name: str) -> int:
        descriptor = self._open.get(name)
        if descriptor is None:
            flags = os.O_RDWR | os.O_DSYNC
            descriptor = self._open[name] = os.open(self._directory / name, flags)
            self._sizes[name] = os.fstat(descriptor).st_size
        return descriptor

    def _preallocate(self, name: str, size: int) -> None:
        if not hasattr(os, "posix_fallocate"):
            return  # writes are slower, but correct
        # If the file system does not support this, glibc writes to every block instead. The
        # descriptor has no O_DSYNC, so that not every block is synced.
        descriptor = os.open(self._directory / name, os.O_RDWR)
        try:
            os.posix_fallocate(descriptor, 0, size)
        except OSError as error:
            if error.errno not in _NO_FALLOCATE:
                raise
        finally:
            os.close(descriptor)
        self._sizes[name] = size
