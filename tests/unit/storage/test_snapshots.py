"""An arriving snapshot on disk: what a killed process or a failing disk leaves of it."""

from __future__ import annotations

import errno
import os
import shutil
from collections import namedtuple
from pathlib import Path
from unittest.mock import Mock

import pytest

from namestore.core.keys import META_KEY
from namestore.core.values import StateMeta, encode_meta
from namestore.errors import DiskFailed
from namestore.storage import state_store
from namestore.storage.interfaces import Checkpoint
from namestore.storage.rocksdb import StateLimits
from namestore.storage.snapshots import IncomingDirectory
from namestore.storage.state_store import RocksState
from tests.support.memory_files import Killed

LIMITS = StateLimits(cache_bytes=1 << 20, memtable_bytes=1 << 20)
SNAPSHOT_ID = bytes(16)


def _state(home: Path, index: int) -> RocksState:
    home.mkdir()
    RocksState.create(home / "state", LIMITS)
    state = RocksState.open(home / "state", home / "snapshots", LIMITS)
    meta = StateMeta(applied_index=index, applied_term=1, revision=index)
    state.write({b"n%05d" % n: b"v" for n in range(100)} | {META_KEY: encode_meta(meta)}, meta)
    return state


@pytest.fixture
def checkpoint(tmp_path: Path) -> Checkpoint:
    return _state(tmp_path / "leader", 50).checkpoint()


def _fetch(incoming: IncomingDirectory, checkpoint: Checkpoint) -> None:
    incoming.begin(SNAPSHOT_ID, checkpoint.files())
    while (wanted := incoming.wanted()) is not None:
        file, offset, left = wanted
        assert incoming.write(file, offset, checkpoint.read(file, offset, left))


def test_a_node_killed_while_installing_fetches_the_snapshot_again(
    tmp_path: Path, checkpoint: Checkpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The files had moved to the state, and were not valid there yet."""
    home = tmp_path / "follower"
    follower, incoming = _state(home, 3), IncomingDirectory(home / "incoming")
    _fetch(incoming, checkpoint)
    assert incoming.verify()

    with monkeypatch.context() as patch:
        patch.setattr(state_store, "_make_current", Mock(side_effect=Killed))
        with pytest.raises(Killed):
            follower.install(incoming.directory)
    follower.close()
    follower = RocksState.open(home / "state", home / "snapshots", LIMITS)
    assert follower.meta.applied_index == 3
    incoming = IncomingDirectory(home / "incoming")
    _fetch(incoming, checkpoint)
    assert incoming.verify()
    follower.install(incoming.directory)
    assert follower.meta.applied_index == 50


def test_files_whose_sync_failed_are_fetched_again(
    tmp_path: Path, checkpoint: Checkpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel reports it once; the next process would read them from memory and trust them."""
    incoming = IncomingDirectory(tmp_path / "incoming")
    incoming.begin(SNAPSHOT_ID, checkpoint.files())
    first = incoming.wanted()
    _fetch(incoming, checkpoint)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        with pytest.raises(DiskFailed, match="reading back"):
            incoming.verify()
    incoming = IncomingDirectory(tmp_path / "incoming")
    incoming.begin(SNAPSHOT_ID, checkpoint.files())
    assert incoming.wanted() == first


def test_a_snapshot_that_does_not_fit_is_refused(
    tmp_path: Path, checkpoint: Checkpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a completely full disk the node could not start again."""
    usage = namedtuple("usage", "total used free")
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage(1 << 30, 1 << 30, 8 << 20))
    incoming = IncomingDirectory(tmp_path / "incoming")
    with pytest.raises(DiskFailed, match="8 MiB are free"):
        incoming.begin(SNAPSHOT_ID, checkpoint.files())
    assert not (tmp_path / "incoming").exists()
