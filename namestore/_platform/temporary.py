"""Temporary folders for copies of a registry, which must not outlive their process for long.

Such a copy has all names and owners, and no erasure reaches it. So SIGTERM removes the folder. A
kill cannot, so the next process that wants such a folder does. Each process locks its own folder,
which tells it from one that was left.
"""

import glob
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from namestore._platform.signals import before_sigterm
from namestore._platform.unix import fcntl


@contextmanager
def temporary_folder(purpose: str, parent: Path | None = None) -> Iterator[Path]:
    """Yields an empty folder that only this user can read, and removes it afterwards.

    Args:
        purpose: How its name begins. Earlier folders for this purpose are removed, unless in use.
        parent: Where to create it. None: `TMPDIR`.

    Raises:
        OSError: It cannot be created.
    """
    parent = parent or Path(tempfile.gettempdir())
    # The purpose alone would also match an operator's own folder, such as namestore-restore-monday.
    prefix = f"{purpose}.temporary-"
    for left in parent.glob(f"{glob.escape(prefix)}*"):
        _remove_unless_in_use(left)
    with ExitStack() as stack:
        while True:
            folder = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
            # Until it is locked, another process can take the folder for one that was left.
            with suppress(FileNotFoundError):
                stack.enter_context(_locked(folder, fcntl.LOCK_EX))
            if folder.exists():
                break
        with before_sigterm(partial(_remove_while_written, folder)):
            try:
                yield folder
            finally:
                shutil.rmtree(folder, ignore_errors=True)


@contextmanager
def _locked(folder: Path, operation: int) -> Iterator[None]:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    try:
        fcntl.flock(descriptor, operation)
        yield
    finally:
        os.close(descriptor)


def _remove_unless_in_use(folder: Path) -> None:
    with suppress(OSError), _locked(folder, fcntl.LOCK_EX | fcntl.LOCK_NB):
        shutil.rmtree(folder, ignore_errors=True)


def _remove_while_written(folder: Path) -> None:
    """Renames the folder first, so that other threads can create no further file in it."""
    with suppress(OSError):
        folder = folder.rename(f"{folder}.stopped")
    shutil.rmtree(folder, ignore_errors=True)
