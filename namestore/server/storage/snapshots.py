"""Snapshots of the state: checkpoints for other nodes, and snapshots received from them."""

import hashlib
import re
import shutil
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

from namestore._platform.disk import sync_descriptor
from namestore._platform.paths import exists, is_directory
from namestore.errors import InvariantViolation
from namestore.server.core.errors import DiskFailed
from namestore.server.core.values import StateMeta, encode
from namestore.server.storage.errors import failed, unusable
from namestore.server.storage.files import remove_leftover
from namestore.server.storage.interfaces import CheckpointFile

_READ_BYTES = 1 << 20
_MANIFEST = "MANIFEST.incoming"
_PLAIN_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
# The disk space that a received snapshot must leave free. With a full disk a node cannot start.
_SPARE_BYTES = 8 << 20


# -- checkpoints --------------------------------------------------------------------------------


class DirectoryCheckpoint:
    """Implements `Checkpoint`. Use `Checkpoints.take` to create one."""

    def __init__(
        self,
        path: Path,
        meta: StateMeta,
        verify: Callable[[Path], None],
        released: Callable[[], None],
    ) -> None:
        self._path = path
        self._meta = meta
        self._verify = verify
        self._released = released
        self._listing = threading.Lock()
        self._files: list[CheckpointFile] | None = None

    @property
    def meta(self) -> StateMeta:
        """See `Checkpoint.meta`."""
        return self._meta

    @property
    def path(self) -> Path:
        """See `Checkpoint.path`."""
        return self._path

    def files(self) -> list[CheckpointFile]:
        """See `Checkpoint.files`.

        Raises:
            DiskDamaged: The copy differs from what was written, and must not be sent.
            DiskFailed: A file cannot be read.
        """
        with self._listing:
            if self._files is None:
                try:
                    files = [_describe(path) for path in sorted(self._path.iterdir())]
                except OSError as error:
                    raise failed(self._path, "reading a snapshot", error) from error
                # Verify after computing the checksums, so that they reveal any later change.
                self._verify(self._path)
                self._files = files
            return list(self._files)

    def read(self, file: int, offset: int, length: int) -> bytes:
        """See `Checkpoint.read`.

        Raises:
            DiskFailed: The file cannot be read.
        """
        path = self._path / self.files()[file].name
        try:
            with path.open("rb") as source:
                source.seek(offset)
                return source.read(length)
        except OSError as error:
            raise failed(path, "reading a snapshot", error) from error

    def release(self) -> None:
        """See `Checkpoint.release`."""
        self._released()


class Checkpoints:
    """The directory of checkpoints: snapshots/<index>-<term>/ with hard links.

    A checkpoint exists until its last release, at most as long as the process. Its files never
    change.
    """

    def __init__(self, directory: Path) -> None:
        """Creates the directory, and removes the checkpoints of an earlier process.

        Raises:
            StorageError: The directory cannot be written.
        """
        self.directory = directory
        self._lock = threading.Lock()
        self._newest: tuple[int, int] = (0, 0)
        self._held: dict[Path, tuple[DirectoryCheckpoint, int]] = {}
        try:
            remove_leftover(directory)
            directory.mkdir()
        except OSError as error:
            raise unusable(directory, "prepare the directory for snapshots", error) from error

    def take(
        self, meta: StateMeta, write: Callable[[Path], None], verify: Callable[[Path], None]
    ) -> DirectoryCheckpoint:
        """Creates a checkpoint at `meta`, or shares an existing one.

        Args:
            meta: The metadata of the current state.
            write: Writes the files to a directory that does not exist yet.
            verify: Raises `DiskDamaged` if the files differ from what was written.

        Raises:
            DiskFailed: The files cannot be written.
            InvariantViolation: There was already a newer checkpoint.
        """
        position = meta.applied_index, meta.applied_term
        path = self.directory / f"{meta.applied_index}-{meta.applied_term}"
        with self._lock:
            if position < self._newest:
                raise InvariantViolation(
                    f"a snapshot at {position} cannot follow one at {self._newest}"
                )
            checkpoint, holders = self._held.get(path, (None, 0))
            if checkpoint is None:
                try:
                    remove_leftover(path)  # RocksDB's error for a leftover would count as damage
                except OSError as error:
                    raise failed(path, "making a snapshot", error) from error
                write(path)
                checkpoint = DirectoryCheckpoint(path, meta, verify, lambda: self._release(path))
            self._held[path] = checkpoint, holders + 1
            self._newest = position
            return checkpoint

    def _release(self, path: Path) -> None:
        with self._lock:
            checkpoint, holders = self._held.pop(path, (None, 0))
            if checkpoint is None:
                return
            if holders > 1:
                self._held[path] = checkpoint, holders - 1
                return
        shutil.rmtree(path, ignore_errors=True)  # leftovers are removed at the next start


def _describe(path: Path) -> CheckpointFile:
    digest = hashlib.sha256()
    with path.open("rb") as source:
        while block := source.read(_READ_BYTES):
            digest.update(block)
        return CheckpointFile(path.name, source.tell(), digest.digest())


# -- received snapshots -------------------------------------------------------------------------


class IncomingDirectory:
    """Implements `IncomingSnapshot`: files in a directory, and a manifest beside it.

    The manifest is written first. After a restart the same snapshot therefore resumes, and any
    other one starts from the beginning. The files are untrusted until `verify` has read them.
    """

    def __init__(self, directory: Path) -> None:
        self._root = directory
        self._files: list[CheckpointFile] = []
        self._sizes: list[int] = []

    @property
    def directory(self) -> Path:
        """See `IncomingSnapshot.directory`."""
        return self._root / "files"

    def begin(self, snapshot_id: bytes, files: Sequence[CheckpointFile]) -> None:
        """See `IncomingSnapshot.begin`.

        Raises:
            DiskFailed: The disk failed, or is too small for the snapshot.
            ValueError: A name is not a plain file name, or occurs twice.
        """
        names = {file.name for file in files}
        if len(names) != len(files) or not all(map(_PLAIN_NAME.fullmatch, names)):
            raise ValueError("a snapshot lists a file twice, or a name that is not a file name")
        manifest = encode((snapshot_id, [tuple(file) for file in files]))
        try:
            # The directory is missing if a process died after it had installed the files.
            if self._manifest() != manifest or not is_directory(self.directory):
                remove_leftover(self._root)
                self.directory.mkdir(parents=True)
                (self._root / _MANIFEST).write_bytes(manifest)
            self._files = list(files)
            self._sizes = [self._size_on_disk(file) for file in files]
            free = shutil.disk_usage(self._root).free
        except OSError as error:
            raise failed(self._root, "storing a snapshot", error) from error
        missing = sum(file.size for file in files) - sum(self._sizes)
        if missing > max(0, free - _SPARE_BYTES):
            self.discard()
            raise DiskFailed(
                f"{self._root}: a snapshot needs {missing >> 20} MiB more, and {free >> 20} MiB "
                f"are free, of which {_SPARE_BYTES >> 20} MiB are kept in reserve. Free some space "
                "and start the node again"
            )

    def wanted(self) -> tuple[int, int, int] | None:
        """See `IncomingSnapshot.wanted`."""
        for number, file in enumerate(self._files):
            if self._sizes[number] < file.size:
                return number, self._sizes[number], file.size - self._sizes[number]
        return None

    def write(self, file: int, offset: int, data: bytes) -> bool:
        """See `IncomingSnapshot.write`."""
        wanted = self.wanted()
        if wanted is None or (file, offset) != wanted[:2] or len(data) > wanted[2]:
            return False
        try:
            with (self.directory / self._files[file].name).open("ab") as out:
                out.write(data)
        except OSError as error:
            raise failed(self._root, "storing a snapshot", error) from error
        self._sizes[file] += len(data)
        return True

    def verify(self) -> bool:
        """See `IncomingSnapshot.verify`."""
        good = all(self._verify_file(file) for file in self._files)
        if not good:
            self.discard()
        return good

    def discard(self) -> None:
        """See `IncomingSnapshot.discard`."""
        shutil.rmtree(self._root, ignore_errors=True)
        self._files, self._sizes = [], []

    def _verify_file(self, file: CheckpointFile) -> bool:
        path = self.directory / file.name
        digest = hashlib.sha256()
        try:
            path.touch()  # no pieces are sent for an empty file
            with path.open("rb") as source:
                while block := source.read(_READ_BYTES):
                    digest.update(block)
                sync_descriptor(source.fileno())
                size = source.tell()
        except OSError as error:
            # After a failed sync the data may be only in memory, but the next sync would succeed.
            self.discard()
            raise failed(path, "reading back a snapshot", error) from error
        return size == file.size and digest.digest() == file.checksum

    def _manifest(self) -> bytes | None:
        path = self._root / _MANIFEST
        return path.read_bytes() if exists(path) else None

    def _size_on_disk(self, file: CheckpointFile) -> int:
        path = self.directory / file.name
        size = path.stat().st_size if exists(path) else 0
        if size > file.size:
            path.unlink()
            return 0
        return size
