"""Power loss between any two system calls.

The system calls of an embedded registry are recorded, and the disk is rebuilt as a power loss could
leave it at any point of the record. Each image is opened with the real stores. It must start, hold
every name that was acknowledged by then, and grant a new one.
"""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from namestore import embedded
from namestore.errors import NamestoreError
from tests.support.linearizability import Violation
from tests.system.faults.disk import Disk, Keep, keep_some
from tests.system.faults.recorded_writer import OWNER
from tests.system.faults.recording import CALLS, disk_of
from tests.system.faults.trace import Call, read_calls, strace_command

_ROOT = Path(__file__).resolve().parents[3]
_RECORD_SECONDS = 300


@dataclass
class Known:
    """What was acknowledged at a place of the trace."""

    held: set[str] = field(default_factory=set)
    gone: set[str] = field(default_factory=set)

    def hear(self, mark: str) -> None:
        """One line of the writer's marks."""
        word, name = mark.split()
        self.held.discard(name)
        if word != "leaving":
            (self.held if word == "held" else self.gone).add(name)


@dataclass(frozen=True, slots=True)
class Recorded:
    """One run of a writer.

    Attributes:
        marks: Its marks, with the place of the trace where each was about to be written.
    """

    disk: Disk
    marks: list[tuple[int, str]]

    def known(self, point: int) -> Known:
        """What was acknowledged by then."""
        known = Known()
        for place, mark in self.marks:
            if place < point:
                known.hear(mark)
        return known


def record(path: Path, writer: str, *arguments: object) -> Recorded:
    """Runs a writer, which is a module of this folder, under strace. `path` is an empty directory.

    Raises:
        AssertionError: The writer failed, or the record does not explain what it left.
    """
    path = path.resolve()
    data, marks, trace = path / "data", path / "marks", path / "trace"
    data.mkdir()
    command = [sys.executable, "-m", f"tests.system.faults.{writer}"]
    command += [str(data), str(marks), *map(str, arguments)]
    subprocess.run(
        [*strace_command(trace, CALLS), *command],
        cwd=_ROOT,
        timeout=_RECORD_SECONDS,
        check=True,
        stderr=subprocess.DEVNULL,
    )
    calls = read_calls(trace)
    recorded = Recorded(disk_of(data, calls), list(_marks(marks, calls)))
    recorded.disk.image(1 << 62, path / "all", lambda _: True)
    assert contents(path / "all") == contents(data), "the record does not explain the directory"
    return recorded


def _marks(path: Path, calls: list[Call]) -> list[tuple[int, str]]:
    found = []
    for call in calls:
        if call.name == "write" and call.descriptor()[1] == str(path):
            found += [(call.began, line) for line in call.strings()[0].decode().splitlines()]
    return found


def contents(directory: Path) -> dict[str, bytes | None]:
    """Files by path with what is in them; None: a directory."""
    return {
        str(path.relative_to(directory)): None if path.is_dir() else path.read_bytes()
        for path in directory.rglob("*")
    }


def lose_power(recorded: Recorded, path: Path, points: int, seed: int) -> int:
    """Checks three disk images at each of some points: unsynced changes lost, kept, or in part.

    Returns how many names were acknowledged before the points, in all.

    Raises:
        Violation: An image does not start, or lacks an acknowledged name. It is left in `path`.
    """
    every = recorded.disk.points()
    acknowledged = 0
    for point in Random(seed).sample(every, min(points, len(every))):
        known = recorded.known(point)
        acknowledged += len(known.held)
        for image in images_at(recorded.disk, point, path, seed):
            check_image(image, known)
    return acknowledged


def images_at(disk: Disk, point: int, path: Path, seed: int) -> Iterator[Path]:
    """Yields three images of a point, in `path`. Each is deleted when the next one is asked for."""
    ways: dict[str, Keep] = {
        "nothing": lambda _: False,
        "everything": lambda _: True,
        "some": keep_some(Random(f"{seed}/{point}")),
    }
    for way, keep in ways.items():
        image = path / f"image-{point}-{way}"
        disk.image(point, image, keep)
        yield image
        shutil.rmtree(image)


def check_image(image: Path, known: Known) -> None:
    """Opens an image. Raises `Violation`."""
    try:
        with embedded.open(image, timeout=30) as store:
            held, gone = sorted(known.held), sorted(known.gone)
            found = (
                {
                    record.name: record.owner
                    for record in store.lookup_many([*held, *gone])
                    if record
                }
                if held or gone
                else {}
            )
            if lost := [name for name in held if found.get(name) != OWNER]:
                raise Violation(f"{image}: {len(lost)} acknowledged names are lost: {lost[:5]}")
            if back := [name for name in gone if name in found]:
                raise Violation(f"{image}: released names are held again: {back[:5]}")
            if not store.register("user:after-the-power-loss", "tester"):
                raise Violation(f"{image}: a name that nobody asked for is held")
    except NamestoreError as error:
        raise Violation(f"{image} does not start or serve: {error}") from error
