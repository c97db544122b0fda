"""A restore does not prefer the archive of a registry that has lost its names."""

from pathlib import Path

import pytest

from namestore.server.backup.archive import Archive
from namestore.server.backup.objects import ObjectStore
from namestore.server.backup.rebuild import Until, choose
from namestore.server.core.commands import Close, Command, Open, Repair
from namestore.server.core.values import Cause
from tests.server.backup.conftest import ArchivedRegistry
from tests.support.registry_driver import register

LOSS = Close(Cause.COMMITS_LOST)
REPAIR = Repair(register("1", "user:bob"))


@pytest.fixture
async def lost(archived: ArchivedRegistry) -> ArchivedRegistry:
    archived.take("user:ann")
    await archived.write_base()
    return archived


async def successor(of: ArchivedRegistry, cluster_id: str, *commands: Command) -> ArchivedRegistry:
    """Archives a registry that began without data, a minute after the last change of another."""
    later = ArchivedRegistry(of.url)
    later.archive = Archive(ObjectStore.open(of.url), cluster_id)
    later.clock_ms = of.clock_ms + 60_000
    for command in commands:
        later.apply(command)
    await later.write_base()
    return later


@pytest.mark.parametrize(
    "commands",
    ((LOSS,), (Close(), Open()), (LOSS, REPAIR)),
    ids=("emptied", "opened by mistake", "filled by an agent"),
)
async def test_a_cluster_that_has_granted_no_name_is_skipped_with_a_warning(
    lost: ArchivedRegistry, commands: tuple[Command, ...], caplog: pytest.LogCaptureFixture
) -> None:
    emptied = await successor(await successor(lost, "c2", *commands), "c3", *commands)
    assert (await choose(lost.url)).cluster_id == "c1"
    assert "restore.archive_skipped" in caplog.text
    assert (await choose(lost.url, Until(time_ms=emptied.clock_ms))).cluster_id == "c1"
    assert (await choose(emptied.archive.url)).cluster_id == "c3"


async def test_a_rebuilt_cluster_counts_once_it_is_open(lost: ArchivedRegistry) -> None:
    rebuilt = await successor(lost, "c2", Close(), REPAIR)
    rebuilt.apply(Open())
    await rebuilt.write_log(first=3)
    assert (await choose(lost.url)).cluster_id == "c2"


@pytest.mark.parametrize("content", ("damaged", '{"format": 999}'))
@pytest.mark.parametrize("has_names", (True, False))
async def test_an_older_archive_that_cannot_be_read_fails_no_restore(
    lost: ArchivedRegistry,
    tmp_path: Path,
    content: str,
    has_names: bool,
    caplog: pytest.LogCaptureFixture,
) -> None:
    await successor(lost, "c2", register("1", "user:bob") if has_names else LOSS)
    (base,) = (tmp_path / "backups/c1/bases").iterdir()
    base.write_text(content)
    assert (await choose(lost.url)).cluster_id == "c2"
    assert ("restore.archive_unreadable" in caplog.text) is not has_names
