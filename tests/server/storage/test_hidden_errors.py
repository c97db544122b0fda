"""A file that cannot be examined is not absent: nothing is deleted, replaced or skipped for it."""

import errno
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from namestore.errors import StorageError
from namestore.server.config import dev_config
from namestore.server.core.errors import DiskFailed
from namestore.server.recovery.recover import check_not_interrupted, recover_alone
from namestore.server.storage import data_dir
from namestore.server.storage.data_dir import DataDirectory, KnownMember
from namestore.server.storage.errors import Inaccessible
from tests.support.failing_paths import failing


@pytest.fixture
def used(tmp_path: Path) -> Path:
    path = tmp_path / "volume" / "dev"
    DataDirectory.open(path, "dev", "dev").close()
    return path


def open_state(path: Path) -> None:
    with closing(DataDirectory.open(path, "dev", "dev")) as directory:
        directory.open_state()


def check_wipeable(path: Path) -> object:
    return data_dir.check_wipeable(path, "dev", "dev")


def recover(path: Path) -> object:
    return recover_alone(dev_config(path), "dev", lambda _: False)


def note_member(path: Path) -> None:
    data_dir.note_members(path, [KnownMember("n2", "127.0.0.1:1", "127.0.0.1:2")])


@pytest.mark.parametrize(
    ("step", "names"),
    (
        (open_state, "identity log state"),
        (open_state, "state/1"),
        (check_wipeable, "."),
        (check_wipeable, "identity"),
        (data_dir.wipe, "."),
        (data_dir.set_aside, "log"),
        (data_dir.seconds_since_set_aside, "damaged"),
        (data_dir.has_identity, "identity"),
        (data_dir.check_restored, "restoring"),
        (data_dir.check_not_diverged, "diverged"),
        (data_dir.known_members, "members"),
        (note_member, "members"),
        (recover, "."),
        (recover, ".."),
    ),
)
def test_a_step_stops_at_a_file_that_it_cannot_examine(
    used: Path, step: Callable[[Path], object], names: str
) -> None:
    """The error must not be `DiskDamaged`, after which a node replaces its data."""
    identity = (used / "identity").read_bytes()
    paths = [(used / name).resolve() for name in names.split()]
    with failing(errno.EACCES, *paths), pytest.raises(Inaccessible, match="permission denied"):
        step(used)
    assert (used / "identity").read_bytes() == identity
    open_state(used)


def test_data_whose_identity_is_on_a_bad_sector_can_be_wiped(used: Path) -> None:
    with failing(errno.EIO, used / "identity"):
        assert check_wipeable(used) == "identity, log, state"


@pytest.mark.parametrize("name", (".", "dev.before-1"))
def test_a_failing_disk_does_not_hide_an_interrupted_recovery(used: Path, name: str) -> None:
    used.rename(used.with_name("dev.before-1"))
    used.with_name("dev.beginning-1").mkdir()
    with failing(errno.EIO, used.parent / name), pytest.raises(StorageError, match="disk reported"):
        check_not_interrupted(used)


def test_a_node_with_data_needs_no_right_to_list_the_folder_above(used: Path) -> None:
    with failing(errno.EACCES, used.parent):
        check_not_interrupted(used)
        with pytest.raises(Inaccessible):
            check_not_interrupted(used.with_name("absent"))


def test_a_purge_fails_if_it_cannot_list_the_old_files(used: Path) -> None:
    """Otherwise it would report an erasure as complete while those files have the erased keys."""
    with closing(DataDirectory.open(used, "dev", "dev")) as directory:
        state = directory.open_state()
        with failing(errno.EIO, used / "state/1"), pytest.raises(DiskFailed):
            state.purge(1)
