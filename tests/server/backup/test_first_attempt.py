"""The backup of a first attempt keeps a second one from starting only if it has had a name."""

import asyncio
from dataclasses import replace

import pytest

from namestore.server.config import ClusterConfig
from namestore.server.recovery.restore import BackupCheck
from namestore.v1.cluster_pb2 import OpenClusterRequest
from namestore.v1.registry_pb2 import RegisterRequest, ReleaseRequest
from tests.server.backup.conftest import Registry, whole_round
from tests.support.eventually import eventually


@pytest.fixture
def config(config: ClusterConfig) -> ClusterConfig:
    return replace(config, starts_open=False)


async def may_start_again(registry: Registry) -> bool:
    check = BackupCheck(registry.config.backup)
    await asyncio.to_thread(eventually, lambda: "still checking" not in check(), "the check")
    assert not check() or "contains a backup" in check()
    return not check()


async def test_only_a_name_blocks_the_second_attempt(registry: Registry) -> None:
    """Each change is first only in the archived log, and then in a state."""
    node, archiver = registry.node, registry.archiver()
    await node.open_cluster(OpenClusterRequest(), 60)
    await registry.archive_state(archiver)
    assert await may_start_again(registry)

    await registry.set_policy()
    await whole_round(archiver)
    assert await may_start_again(registry)
    await registry.archive_state(archiver)
    assert await may_start_again(registry)

    await node.register(RegisterRequest(name="user:ann", owner="a", request_id=b"take"), 60)
    await node.release(ReleaseRequest(name="user:ann", owner="a", request_id=b"free"), 60)
    await node.catch_up(60)
    await whole_round(archiver)
    assert not await may_start_again(registry)
    await registry.archive_state(archiver)
    assert not await may_start_again(registry), "the name is held back"
