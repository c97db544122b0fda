"""Backups and data directories that have several formats of the log."""

import asyncio
import sys
from pathlib import Path

import pytest

from namestore.localcluster import LocalCluster
from namestore.server.backup.archive import archives
from namestore.server.backup.rebuild import NEWEST, Until, choose, rebuild, verify
from namestore.server.core.commands import ENTRY_VERSION
from tests.support.cluster import SERVE_SECONDS, logs_of_failures
from tests.support.programs import run_program
from tests.system.upgrade.releases import EARLIER, PRESENT, CommitMissing, unpack
from tests.system.upgrade.run import wait
from tests.system.upgrade.upgrade import wait_for_format

pytestmark = [pytest.mark.cluster, pytest.mark.full]

# Runs a node of a release with the next format.
_NEXT_RELEASE = (
    "import runpy; from namestore.server.core import commands; commands.ENTRY_VERSION += 1; "
    "runpy.run_module('namestore', run_name='__main__')"
)


async def has_base(url: str) -> bool:
    return any([await archive.bases() for archive in await archives(url)])


async def is_archived(url: str, revision: int) -> bool:
    archive = await choose(url)
    base = (await archive.bases())[-1]
    ends = [base, *(file.end for file in (await archive.log_after(base.index)).files)]
    return ends[-1].revision >= revision


async def names_at(url: str, until: Until, directory: Path) -> int:
    with await rebuild(await choose(url, until), until, directory) as state:
        return state.meta.name_count


@pytest.mark.parametrize("version", EARLIER)
def test_each_moment_of_a_backup_across_an_upgrade_restores(tmp_path: Path, version: str) -> None:
    try:
        earlier = unpack(EARLIER[version], tmp_path / "earlier")
    except CommitMissing as missing:
        pytest.skip(str(missing))
    (tmp_path / "backup").mkdir()
    url, path = (tmp_path / "backup").as_uri(), tmp_path / "cluster"
    settings = {"backup": {"to": url}}
    revisions = []
    with (
        LocalCluster.create(
            path, nodes=1, base_port=0, settings=settings, command=PRESENT.server
        ) as new,
        LocalCluster(path, command=earlier.server) as old,
        logs_of_failures(new),
        new.connect(timeout=SERVE_SECONDS) as store,
    ):

        def register() -> None:
            granted = store.register(f"user:u{len(revisions)}", "ann")
            revisions.append(granted.record.create_revision)

        old.start()
        register()
        wait(lambda: asyncio.run(has_base(url)), "the first state is archived")
        register()
        old.stop("n1")
        new.start()
        wait_for_format(new, ENTRY_VERSION)
        register()
        register()
        wait(lambda: asyncio.run(is_archived(url, revisions[-1])), "the log is archived")

    for count, revision in enumerate(revisions, start=1):
        until = Until(revision=revision)
        assert asyncio.run(names_at(url, until, tmp_path / f"until-{count}")) == count
    assert asyncio.run(names_at(url, NEWEST, tmp_path / "newest")) == len(revisions)
    asyncio.run(verify(asyncio.run(choose(url)), tmp_path / "verified"))


def test_a_node_ends_at_a_newer_format_and_does_not_repair_itself(tmp_path: Path) -> None:
    command = sys.executable, "-c", _NEXT_RELEASE, "server"
    with LocalCluster.create(tmp_path, base_port=0, command=command) as newer:
        newer.bring_up(SERVE_SECONDS)
        wait_for_format(newer, ENTRY_VERSION + 1)
        with newer.connect(timeout=SERVE_SECONDS) as store:
            assert store.register("user:ann", "ann")
        newer.stop("n3")
        files = sorted((tmp_path / "n3").iterdir())
        options = "--config", str(newer.config_path), "--node", "n3"
        done = run_program(*PRESENT.server, *options)
        said = done.stdout + done.stderr
        assert done.returncode
        assert f"the cluster writes format {ENTRY_VERSION + 1}" in said
        assert "Traceback" not in said
        assert sorted((tmp_path / "n3").iterdir()) == files
        newer.bring_up(SERVE_SECONDS)
        newer.wait_until_equal(SERVE_SECONDS)
