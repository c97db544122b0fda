"""The files of a WAL in memory, with simulated crashes.

Implements `WalFiles`. A process may die during any change. The whole change can then still be read,
but the disk has only some of its sectors until they are written or synced again. After a power
failure, recently removed files may return.
"""

import errno
import random
import zlib

_SECTOR_BYTES = 512
_ROOM_BYTES = 700


class Killed(BaseException):
    """The process dies here. Not an Exception, so that no code catches it."""


class MemoryFiles:
    """A directory of files.

    Attributes:
        contents: What reads return.
        fails: Whether every change fails.
        ended: Whether the process has died.
    """

    def __init__(self) -> None:
        self.contents: dict[str, bytearray] = {}
        self.fails = self.ended = False
        # The number of changes until the process dies, and the source of randomness for the
        # details.
        self._doom: tuple[int, random.Random] | None = None
        # Content on the disk, if it differs from what reads return.
        self._on_disk: dict[str, bytearray] = {}
        # Files that were removed, but are still open.
        self._orphans: dict[str, bytearray] = {}
        # Files whose removal is not durable yet, oldest first.
        self._removed: list[tuple[str, bytearray]] = []

    def end_at(self, change: int, rng: random.Random) -> None:
        """Makes the process die during this change, counted from 1."""
        self._doom = change, rng

    def begin(self) -> None:
        """Starts a new process."""
        self.ended, self._doom = False, None

    def power_off(self, rng: random.Random) -> None:
        """Keeps only the content on the disk. Recently removed files may return."""
        back = self._removed[len(self._removed) - rng.randrange(len(self._removed) + 1) :]
        self.contents.update(back)
        self._removed.clear()
        self.contents.update(self._on_disk)
        self._on_disk.clear()

    def lose(self, name: str) -> None:
        """Removes a file while the process has it open."""
        self._orphans[name] = self.contents.pop(name)
        self._on_disk.pop(name, None)

    # -- LogFiles ----------------------------------------------------------------------------

    def names(self) -> list[str]:
        return sorted(self.contents)

    def read(self, name: str) -> bytes:
        if name not in self.contents:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        return bytes(self.contents[name])

    def read_at(self, name: str, offset: int, size: int) -> bytes:
        return bytes(self._content(name)[offset : offset + size])

    def checksum(self, name: str, size: int) -> int | None:
        data = self.contents.get(name, b"")[:size]
        return zlib.crc32(data) if len(data) == size else None

    def read_back(self, name: str) -> bytes:
        return bytes(self.contents.get(name, b""))

    def create(self, name: str, data: bytes) -> None:
        self._may_change()
        assert name not in self.contents
        if self._doom is not None and self._doom[0] == 1 and self._doom[1].random() < 0.3:
            self._ends_now()
            raise Killed
        self.contents[name] = bytearray()
        self.write(name, 0, data)
        self._removed.clear()

    def write(self, name: str, offset: int, data: bytes) -> None:
        self._may_change()
        content = self._content(name)
        _make_room(content, offset + len(data))
        rng = self._ends_now()
        if rng is not None:
            on_disk = self._on_disk.get(name, bytearray(content))
            _make_room(on_disk, offset + len(data))
            _tear(on_disk, offset, data, rng)
            if name in self.contents:
                self._on_disk[name] = on_disk
            content[offset : offset + len(data)] = data
            raise Killed
        content[offset : offset + len(data)] = data
        if name in self._on_disk:
            _make_room(self._on_disk[name], offset + len(data))
            self._on_disk[name][offset : offset + len(data)] = data

    def cut(self, name: str, size: int) -> None:
        self._may_change()
        rng = self._ends_now()
        if rng is not None and rng.random() < 0.5:
            self._on_disk.setdefault(name, bytearray(self.contents[name]))
        elif name in self._on_disk:
            del self._on_disk[name][size:]
        del self.contents[name][size:]
        if rng is not None:
            raise Killed

    def sync(self, name: str) -> None:
        self._may_change()
        if self._ends_now() is not None:
            raise Killed
        self._removed.clear()
        self._on_disk.pop(name, None)

    def remove(self, name: str) -> None:
        self._may_change()
        if self._ends_now() is not None:
            raise Killed
        if name in self.contents:
            content = self.contents.pop(name)
            self._removed.append((name, self._on_disk.pop(name, content)))

    def close(self) -> None:
        self._orphans.clear()

    def _content(self, name: str) -> bytearray:
        return self.contents[name] if name in self.contents else self._orphans[name]

    def _may_change(self) -> None:
        if self.ended:
            raise Killed
        if self.fails:
            raise OSError(errno.ENOSPC, "No space left on device")

    def _ends_now(self) -> random.Random | None:
        """Counts a change. Returns a source of randomness if the process dies during it."""
        if self._doom is None:
            return None
        left, rng = self._doom
        self._doom = left - 1, rng
        self.ended = left <= 1
        return rng if self.ended else None


def _make_room(content: bytearray, size: int) -> None:
    if len(content) < size:
        content.extend(bytes(size + _ROOM_BYTES - len(content)))


def _tear(content: bytearray, offset: int, data: bytes, rng: random.Random) -> None:
    """Writes some of the sectors. May truncate the file. Does nothing if the content is equal."""
    kept = rng.random()
    place, end = offset, offset + len(data)
    if content[offset:end] == data:
        return
    while place < end:
        sector_end = min(end, (place // _SECTOR_BYTES + 1) * _SECTOR_BYTES)
        if rng.random() < kept:
            content[place:sector_end] = data[place - offset : sector_end - offset]
        place = sector_end
    if not any(content[end:]) and rng.random() < 0.5:
        size = rng.randrange(offset, len(content) + 1)
        del content[max(offset, size - size % _SECTOR_BYTES) :]
