"""System calls of a process, as strace writes them, in the order in which they began.

Knows strace's notation, not what the calls mean. strace holds a thread at the beginning and at the
end of each call, so the order of its lines is the order of causes: what one thread did because
another's call had returned stands behind that return.
"""

import os
import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

_LINE = re.compile(rb"(\d+) +(.*)")
_CALL = re.compile(rb"(\w+)\((.*)\) += (-?\d+)(?:<([^>]*)>)?", re.DOTALL)
_RESUMED = re.compile(rb"<\.\.\. \w+ resumed>(.*)", re.DOTALL)
# More than any single write has.
_STRING_BYTES_MAX = str(1 << 26)
_UNFINISHED = b" <unfinished ...>"
_STRING = re.compile(rb'"((?:\\x[0-9a-f]{2})*)"(?:\.\.\.)?')


@dataclass(frozen=True, slots=True)
class Call:
    """One call that succeeded.

    Attributes:
        name: Of the call.
        arguments: As strace writes them; strings and the paths of descriptors in \\x notation.
        result: What it returned.
        result_path: Of the descriptor that it returned.
        began: Its place in the trace; `ended`: that of its return. Not before `began`.
    """

    name: str
    arguments: bytes
    result: int
    result_path: str
    began: int
    ended: int

    def strings(self) -> list[bytes]:
        """The strings among the arguments: paths, or what was written."""
        return [unescaped(text) for text in _STRING.findall(self.arguments)]

    def descriptor(self, place: int = 0) -> tuple[int, str]:
        """The descriptor at the given place among the descriptors, and its path."""
        found = re.findall(rb"(?:^|, )(AT_FDCWD|\d+)<([^>]*)>", self.arguments)
        number, path = found[place]
        return -1 if number == b"AT_FDCWD" else int(number), unescaped(path).decode()

    def last_number(self) -> int:
        """The last argument."""
        return int(self.arguments.rpartition(b", ")[2])


def strace_command(output: Path, calls: Sequence[str]) -> list[str]:
    """What to put before a command so that its calls are written to `output`.

    The command keeps the pid that is started: strace becomes its grandchild.
    """
    traced = ",".join(calls)
    common = ["-D", "-f", "--seccomp-bpf", "-y", "-xx", "-q", "-e", "signal=none"]
    strings = ["-s", _STRING_BYTES_MAX]
    return [strace_path(), *common, *strings, "-e", f"trace={traced}", "-o", str(output)]


def strace_path() -> str:
    """Where strace is. Raises FileNotFoundError."""
    strace = shutil.which("strace")
    if strace is None:
        raise FileNotFoundError("strace is not installed")
    return strace


@cache
def unusable() -> str:
    """Why nothing can be traced here; empty: it can."""
    strace = shutil.which("strace")
    if strace is None:
        return "strace is not installed"
    tried = subprocess.run(
        [*strace_command(Path(os.devnull), ["fsync"]), "true"], capture_output=True, check=False
    )
    return "" if tried.returncode == 0 else f"this machine forbids strace: {tried.stderr!r}"


def read_calls(path: Path) -> list[Call]:
    """The calls of a trace that succeeded, by their beginning."""
    return sorted(_calls(path.read_bytes().split(b"\n")), key=lambda call: call.began)


def unescaped(text: bytes) -> bytes:
    """What strace wrote as \\x2f\\x61."""
    return bytes.fromhex(text.replace(b"\\x", b"").decode())


def escaped(text: str) -> bytes:
    """As strace writes a path."""
    return b"".join(b"\\x%02x" % byte for byte in text.encode())


def _calls(lines: list[bytes]) -> Iterator[Call]:
    open_calls: dict[bytes, tuple[int, bytes]] = {}
    for number, line in enumerate(lines):
        parts = _LINE.fullmatch(line)
        if parts is None:
            continue
        thread, text = parts[1], parts[2]
        if text.endswith(_UNFINISHED):
            open_calls[thread] = number, text.removesuffix(_UNFINISHED)
            continue
        began = number
        resumed = _RESUMED.fullmatch(text)
        if resumed is not None:
            began, head = open_calls.pop(thread)
            text = head + resumed[1]
        call = _CALL.match(text)
        if call is not None and int(call[3]) >= 0:
            yield Call(
                call[1].decode(),
                call[2],
                int(call[3]),
                unescaped(call[4] or b"").decode(),
                began,
                number,
            )
    # Calls that had not returned at the end are left out: they can only be writes that nothing
    # waited for, or syncs that covered nothing yet.
