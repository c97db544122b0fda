"""A received snapshot has exactly the files that its sender has listed, or it is discarded."""

from hashlib import sha256
from pathlib import Path

import pytest

from namestore.server.storage.interfaces import CheckpointFile
from namestore.server.storage.snapshots import IncomingDirectory

_CONTENT = b"abcdef"


def _begin(home: Path, *names: str, snapshot_id: bytes = b"first") -> IncomingDirectory:
    """Begins or resumes a snapshot, as a new process does. Each file should contain `_CONTENT`."""
    files = [CheckpointFile(name, len(_CONTENT), sha256(_CONTENT).digest()) for name in names]
    incoming = IncomingDirectory(home / "incoming")
    incoming.begin(snapshot_id, files)
    return incoming


def _received(incoming: IncomingDirectory) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in incoming.directory.iterdir()}


@pytest.mark.parametrize("damaged_file", (0, 1))
def test_a_snapshot_with_a_changed_byte_is_fetched_again(tmp_path: Path, damaged_file: int) -> None:
    incoming = _begin(tmp_path, "one", "two")
    for file in (0, 1):
        assert incoming.write(file, 0, b"abcdeX" if file == damaged_file else _CONTENT)
    assert not incoming.verify()
    assert _begin(tmp_path, "one", "two").wanted() == (0, 0, len(_CONTENT))


@pytest.mark.parametrize(
    ("file", "offset", "data"),
    (
        pytest.param(0, 0, b"abc", id="repeated"),
        pytest.param(0, 4, b"ef", id="after a gap"),
        pytest.param(1, 3, b"def", id="of a later file"),
        pytest.param(0, 3, b"defg", id="beyond the end of its file"),
    ),
)
def test_only_the_next_piece_is_stored(tmp_path: Path, file: int, offset: int, data: bytes) -> None:
    incoming = _begin(tmp_path, "one", "two")
    assert incoming.write(0, 0, b"abc")
    assert not incoming.write(file, offset, data)
    assert _received(incoming) == {"one": b"abc"}


def test_the_same_snapshot_resumes_after_a_restart(tmp_path: Path) -> None:
    assert _begin(tmp_path, "one").write(0, 0, b"abc")
    incoming = _begin(tmp_path, "one")
    assert incoming.write(0, 3, b"def")
    assert incoming.verify()


def test_another_snapshot_keeps_no_file_of_the_previous_snapshot(tmp_path: Path) -> None:
    """`verify` reads only the listed files, but the whole directory becomes the state."""
    assert _begin(tmp_path, "old").write(0, 0, _CONTENT)
    incoming = _begin(tmp_path, "new", snapshot_id=b"second")
    assert incoming.write(0, 0, _CONTENT)
    assert incoming.verify()
    assert _received(incoming) == {"new": _CONTENT}


@pytest.mark.parametrize("name", ("../../identity", "a/../../../identity", "/identity", ".."))
def test_a_snapshot_cannot_name_a_file_outside_its_directory(tmp_path: Path, name: str) -> None:
    with pytest.raises(ValueError, match="not a file name"):
        _begin(tmp_path, "one", name)
