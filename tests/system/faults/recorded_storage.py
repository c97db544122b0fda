"""Changes to the files of a node, while their system calls are recorded.

`python -m tests.system.faults.recorded_storage DIRECTORY MARKS`: runs each of `STEPS` in a folder
of DIRECTORY that has the name of the step. When a step has ended, its name goes to the file MARKS.
"""

import sys
from contextlib import suppress
from pathlib import Path

from namestore._platform.disk import sync_directory
from namestore.server.storage import data_dir
from namestore.server.storage.files import DirectoryFiles, creating_directory, write_atomically
from tests.support.memory_files import Killed


def replace_a_file(folder: Path) -> None:
    write_atomically(folder / "file", b"old")
    write_atomically(folder / "file", b"new")


def create_a_directory(folder: Path) -> None:
    with creating_directory(folder / "log"):
        pass


def take_over_a_segment(folder: Path) -> None:
    """The previous process died before it had synced the content or the name of a new segment."""
    (folder / "segment").write_bytes(b"a record")
    DirectoryFiles(folder).sync("segment")


def begin_a_restore(folder: Path) -> None:
    """If the mark of the restore were lost, the node would start with a part of the names."""
    with suppress(Killed), data_dir.restoring(folder):
        raise Killed


def finish_a_restore(folder: Path) -> None:
    """If the mark came back, the next restore would remove all names registered since then."""
    with data_dir.restoring(folder):
        pass


def set_files_aside(folder: Path) -> None:
    write_atomically(folder / "identity", b"damaged")
    data_dir.set_aside(folder)


def finish_a_repair(folder: Path) -> None:
    data_dir.note_repair_step(folder, "joining")
    data_dir.note_repair_step(folder, "")


STEPS = (
    replace_a_file,
    create_a_directory,
    take_over_a_segment,
    begin_a_restore,
    finish_a_restore,
    set_files_aside,
    finish_a_repair,
)


def main(directory: Path, marks: Path) -> None:
    """See the module."""
    for step in STEPS:
        folder = directory / step.__name__
        folder.mkdir()
        sync_directory(directory)
        step(folder)
        with marks.open("a") as file:
            file.write(f"{step.__name__}\n")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
