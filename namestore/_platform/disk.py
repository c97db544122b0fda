"""Writes files so that they survive a power failure, on Linux, macOS and Windows.

A system keeps new data in memory for up to half a minute, but may store a new name at once. After
a power failure, a file that was only written and renamed is therefore often empty. So `replacing`
writes a draft, syncs its content, renames it, and then syncs the folder, which holds the name.

Files are bytes here, so a line ends with LF on every system: Linux reads what Windows has written.
"""

import errno
import os
import secrets
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from namestore.errors import NotInstalled

# On macOS, fsync and O_DSYNC leave the data in the drive's cache; see its fsync(2).
FULL_SYNC: int | None
try:
    from namestore._platform.unix import fcntl
except NotInstalled:
    FULL_SYNC = None
else:
    FULL_SYNC = getattr(fcntl, "F_FULLFSYNC", None)
# The errors of file systems that do not support it, such as network shares.
_NO_FULL_SYNC = (errno.EINVAL, errno.ENOTSUP, errno.ENOTTY)
# The errors of a folder that this user may not read, and of file systems that sync no folders.
_NO_FOLDER_SYNC = (errno.EACCES, errno.EPERM, errno.EBADF, errno.EINVAL, errno.ENOTSUP, errno.EROFS)

ONLY_OWNER = 0o600
DRAFT_SUFFIX = ".partial"


def sync_descriptor(descriptor: int) -> None:
    """Makes an open file or directory durable. On Windows, it must be open for writing."""
    if FULL_SYNC is not None:
        try:
            fcntl.fcntl(descriptor, FULL_SYNC)
            return
        except OSError as error:
            if error.errno not in _NO_FULL_SYNC:
                raise  # a second sync could succeed although the data is lost
    os.fsync(descriptor)


def sync_directory(directory: Path) -> None:
    """Makes the names of the files in a directory durable. Only for Unix; see `sync_folders`."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


def sync_folders(folder: Path) -> None:
    """Makes the names in `folder` durable, and the path to it within its file system.

    The folders above may be new, too, even if another process has created them. A folder that
    cannot be synced is skipped, which on Windows is every folder.
    """
    if not hasattr(os, "O_DIRECTORY"):
        return
    folder = folder.resolve()
    for each in (folder, *folder.parents):
        try:
            sync_directory(each)
        except OSError as error:
            if error.errno not in _NO_FOLDER_SYNC:
                raise
        if os.path.ismount(each):
            return


def permissions_of(path: Path) -> int:
    """Returns the permissions of a file, such as 0o644."""
    return stat.S_IMODE(path.stat().st_mode)


@contextmanager
def creating(path: Path, permissions: int | None = None) -> Iterator[BinaryIO]:
    """Yields a new file. After the block, its content is durable, but not yet its name.

    Args:
        path: Must not exist.
        permissions: None: those that the umask allows.
    """
    # A reader who opens the file before `chmod` could go on reading, so a secret begins as one.
    at_first = 0o666 if permissions is None else ONLY_OWNER
    with open(path, "xb", opener=lambda name, flags: os.open(name, flags, at_first)) as file:
        if permissions is not None:
            path.chmod(permissions)
        yield file
        file.flush()
        sync_descriptor(file.fileno())


@contextmanager
def replacing(
    path: Path, permissions: int | None = None, *, hides_draft: bool = True
) -> Iterator[BinaryIO]:
    """Yields a draft, which creates or replaces `path` after the block, in one durable step.

    If the process is killed, `path` is old or new, and the draft may remain beside it.

    Args:
        path: Its folder must exist.
        permissions: None: those that the umask allows.
        hides_draft: Whether a dot comes before the draft's name, which begins like that of `path`.
    """
    dot = "." if hides_draft else ""
    draft = path.with_name(f"{dot}{path.name}.{secrets.token_hex(4)}{DRAFT_SUFFIX}")
    try:
        with creating(draft, permissions) as file:
            yield file
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
    sync_folders(path.parent)


def write_file(path: Path, content: bytes | str, permissions: int | None = None) -> None:
    """Creates or replaces a file, as `replacing` does. A text is written as UTF-8."""
    with replacing(path, permissions) as file:
        file.write(content.encode() if isinstance(content, str) else content)
