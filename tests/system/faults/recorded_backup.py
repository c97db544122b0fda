"""A node that keeps its backup in a folder while its system calls are recorded.

`python -m tests.system.faults.recorded_backup DIRECTORY MARKS`: archives states and parts of the
log below DIRECTORY, and removes old ones. After each step, it writes to the file MARKS the index of
the last entry that is archived.
"""

import asyncio
import sys
from dataclasses import replace
from pathlib import Path

from namestore.server.config import BackupConfig, dev_config
from tests.server.backup.conftest import Registry, whole_round
from tests.support.eventually import eventually

# Relative to DIRECTORY. The node creates both folders.
BACKUP = "backups/names"
_LONGER_THAN_KEPT_S = 40 * 86_400


async def _archive(registry: Registry, marks: Path) -> None:
    async def mark() -> None:
        archive = await registry.archive()
        base = (await archive.bases())[-1]
        ends = [base, *(file.end for file in (await archive.log_after(base.index)).files)]
        with marks.open("a") as file:
            file.write(f"{ends[-1].index}\n")

    archiver = await registry.begun()
    await mark()
    (first_base,) = await (await registry.archive()).bases()
    for _ in range(2):
        await registry.use(5)
        await whole_round(archiver)
        await mark()
        await registry.set_time(_LONGER_THAN_KEPT_S)
        registry.later_s += _LONGER_THAN_KEPT_S
        await registry.archive_state(archiver)
        await mark()
    assert first_base not in await (await registry.archive()).bases()


def main(directory: Path, marks: Path) -> None:
    """See the module."""
    backup = BackupConfig((directory / BACKUP).as_uri())
    registry = Registry(replace(dev_config(marks.with_name("node")), backup=backup))
    try:
        eventually(lambda: registry.replica.status().serving, "serving")
        asyncio.run(_archive(registry, marks))
    finally:
        registry.replica.stop(30)


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
