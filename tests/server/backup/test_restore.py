"""What a new cluster begins with, and which archive it comes from."""

from __future__ import annotations

import asyncio
import errno
import shutil
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from namestore import embedded
from namestore.errors import ConfigError, StorageError, Unavailable
from namestore.server.backup.archive import Archive
from namestore.server.backup.objects import ObjectStore
from namestore.server.backup.rebuild import NEWEST, Until, choose, rebuild
from namestore.server.config import ClusterConfig, RaftConfig
from namestore.server.core import backup
from namestore.server.core.commands import encode_command
from namestore.server.core.values import StateMeta
from namestore.server.engines.raft.engine import open_engine
from namestore.server.main import serve
from namestore.server.recovery.recover import recover_alone
from namestore.server.recovery.restore import BackupCheck, restore
from namestore.server.storage.data_dir import check_restored, stopped_state
from namestore.v1.registry_pb2 import RegisterRequest
from tests.server.backup.conftest import Registry
from tests.support.eventually import eventually


@pytest.fixture
def new_config(config: ClusterConfig, tmp_path: Path) -> ClusterConfig:
    """The registry's configuration, with an empty data directory."""
    return replace(config, nodes=(replace(config.node("dev"), data_dir=tmp_path / "new"),))


async def test_an_interrupted_restore_can_be_repeated(
    registry: Registry, new_config: ClusterConfig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A finished restore cannot, because the node has data."""
    await registry.use(20)
    await registry.archive_state(registry.archiver())
    monkeypatch.setattr(backup, "CHUNK_ROWS_MAX", 5)

    new = await asyncio.to_thread(Registry, new_config)
    with await rebuild(await choose(registry.url), NEWEST, tmp_path) as state:
        chunks = list(state.chunks())
    assert len(chunks) > 3
    await new.node.catch_up(30)
    await new.node.decide([encode_command(backup.restore_command(chunks[0]))], 1, 30)
    await asyncio.to_thread(new.replica.stop, 30)
    (new_config.node("dev").data_dir / "restoring").touch()
    await registry.use(20)  # the second attempt finds a newer backup
    await registry.archive_state(registry.archiver())
    names = registry.replica.meta.name_count
    await asyncio.to_thread(restore, registry.url, NEWEST, new_config, "dev")
    new = await asyncio.to_thread(Registry, new_config)
    await new.node.catch_up(30)
    await asyncio.to_thread(new.replica.stop, 30)
    assert new.replica.meta.name_count == names
    with pytest.raises(StorageError, match="has data"):
        await asyncio.to_thread(restore, registry.url, NEWEST, new_config, "dev")


async def test_a_node_does_not_start_with_a_part_of_a_backup(
    registry: Registry, new_config: ClusterConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would grant the names that are missing. A supervisor starts it without --restore."""
    await registry.begun()

    with monkeypatch.context() as patch:
        patch.setattr("namestore.server.recovery.restore.begin", Mock(side_effect=SystemExit))
        with pytest.raises(SystemExit):
            await asyncio.to_thread(restore, registry.url, NEWEST, new_config, "dev")
    with pytest.raises(StorageError, match="was interrupted"):
        serve(new_config, "dev")
    with pytest.raises(StorageError, match="was interrupted"):
        await embedded.open_async(new_config.node("dev").data_dir)
    await asyncio.to_thread(restore, registry.url, NEWEST, new_config, "dev")
    check_restored(new_config.node("dev").data_dir)


async def test_a_refused_restore_leaves_the_node_as_it_was(
    registry: Registry, new_config: ClusterConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The node has begun a cluster with others, which has no names yet."""
    await registry.begun()
    two = SimpleNamespace(members=("dev", "other"))
    member = SimpleNamespace(start=lambda: None, stop=lambda _: None, status=lambda: two)
    monkeypatch.setattr("namestore.server.recovery.restore.open_engine", lambda *_, **__: member)
    with pytest.raises(StorageError, match="has data"):
        await asyncio.to_thread(restore, registry.url, NEWEST, new_config, "dev")
    check_restored(new_config.node("dev").data_dir)


async def test_an_empty_cluster_does_not_start_over_an_existing_backup(
    registry: Registry, new_config: ClusterConfig
) -> None:
    """If all nodes lose their disks and restart, they must not grant names that the backup
    contains."""
    await registry.use(5)
    await registry.archive_state(registry.archiver())
    quick = RaftConfig(heartbeat_ms=10, election_timeout_ms_min=50, election_timeout_ms_max=100)
    config = replace(new_config, raft=quick)
    waits = BackupCheck(registry.config.backup)
    replica = open_engine(config, "dev", on_fatal=lambda _: None, waits=waits)
    await asyncio.to_thread(replica.start)
    await asyncio.sleep(0.5)
    status = replica.status()
    await asyncio.to_thread(replica.stop, 30)
    assert (status.writer_id, "--restore" in " ".join(status.warnings)) == (None, True)


def test_no_cluster_starts_until_its_backup_is_readable(
    config: ClusterConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It may have names."""
    answers = False

    async def archives(url: str) -> list[Archive]:
        if answers:
            return []
        raise Unavailable(f"{url}: it could not be listed")

    monkeypatch.setattr("namestore.server.recovery.restore.archives", archives)
    monkeypatch.setattr("namestore.server.recovery.restore._LOOK_EVERY_S", 0.01)
    check = BackupCheck(config.backup)
    assert check()
    eventually(lambda: "could not be listed" in check(), "the reason")
    answers = True
    eventually(lambda: not check(), "the cluster may begin")


async def test_a_node_does_not_start_empty_after_an_interrupted_recovery(
    registry: Registry, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The recovery has moved the old data away, and the new data is not in its place yet."""
    await registry.use(5)
    names, config = registry.replica.meta.name_count, replace(registry.config, backup=None)
    await asyncio.to_thread(registry.replica.stop, 30)
    data, rename = config.node("dev").data_dir, Path.rename

    def rename_or_fail(old: Path, new: Path) -> Path:
        if new == data:
            raise OSError(errno.EIO, "Input/output error")
        return rename(old, new)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", rename_or_fail)
        with pytest.raises(StorageError, match="be replaced"):
            await asyncio.to_thread(recover_alone, config, "dev", lambda _: True)
    monkeypatch.setattr("namestore.server.process.ServerProcess", None)  # it must not get that far
    with pytest.raises(StorageError, match="was interrupted; run it again"):
        serve(config, "dev")
    assert await asyncio.to_thread(recover_alone, config, "dev", lambda _: True)
    with stopped_state(data) as state:
        assert state.meta.name_count == names > 0
    assert len(list(data.parent.glob(f"{data.name}.*"))) == 1


async def _write(url: str, cluster_id: str, *moments: tuple[int, int]) -> None:
    """Archives empty states at some revisions and times."""
    archive = Archive(ObjectStore.open(url, create=True), cluster_id)
    for revision, time_ms in moments:
        meta = StateMeta(revision, 1, revision, time_ms=time_ms)

        async def chunks(meta: StateMeta = meta) -> AsyncIterator[bytes]:
            yield backup.encode_chunk([], meta, is_last=True)

        await archive.write_base(chunks(), {})


async def test_the_archive_of_the_newest_cluster_is_used(tmp_path: Path) -> None:
    """It was restored from the previous cluster, whose archive still has the undone changes."""
    url = (tmp_path / "backups").as_uri()
    await _write(url, "first", (10, 1000), (90, 2000))
    await _write(url, "second", (50, 3000), (70, 4000))
    for until, cluster_id in {
        NEWEST: "second",
        Until(revision=60): "second",
        Until(revision=80): "first",
        Until(revision=20): "first",
        Until(time_ms=2500): "first",
        Until(time_ms=3500): "second",
    }.items():
        assert (await choose(url, until)).cluster_id == cluster_id


async def test_two_clusters_that_write_at_the_same_time_are_not_mixed_up(tmp_path: Path) -> None:
    url = (tmp_path / "backups").as_uri()
    await _write(url, "first", (10, 1000), (90, 3000))
    await _write(url, "second", (50, 2000), (70, 4000))
    with pytest.raises(ConfigError, match=f"{url}/second") as caught:
        await choose(url)
    assert f"{url}/first" in caught.value.message
    assert (await choose(f"{url}/first")).cluster_id == "first"


@pytest.mark.parametrize("newer", ("backup", "node"))
async def test_a_survivor_continues_from_its_own_data_or_the_backup_whichever_is_newer(
    registry: Registry, new_config: ClusterConfig, tmp_path: Path, newer: str
) -> None:
    """It refuses if it cannot tell."""
    archiver = await registry.begun()
    await archiver.close()
    await asyncio.to_thread(registry.replica.stop, 30)
    data = registry.config.node("dev").data_dir
    if newer == "backup":
        shutil.copytree(data, tmp_path / "new")
    later = await asyncio.to_thread(Registry, registry.config)
    await later.node.catch_up(30)
    await later.node.register(RegisterRequest(name="user:last", request_id=b"last"), 30)
    await later.node.catch_up(30)
    if newer == "backup":
        await later.archiver().round()
    await asyncio.to_thread(later.replica.stop, 30)
    if newer == "node":
        data.rename(tmp_path / "new")

    (tmp_path / "backups").rename(tmp_path / "unmounted")
    with pytest.raises(ConfigError, match="may have changes that this node lacks"):
        await asyncio.to_thread(recover_alone, new_config, "dev", lambda _: True)
    (tmp_path / "unmounted").rename(tmp_path / "backups")
    assert await asyncio.to_thread(recover_alone, new_config, "dev", lambda _: True)
    new = await asyncio.to_thread(Registry, new_config)
    await new.node.catch_up(30)
    await asyncio.to_thread(new.replica.stop, 30)
    closure = new.replica.meta.closure
    assert closure is not None
    assert closure.missing_after_revision == later.replica.meta.revision
