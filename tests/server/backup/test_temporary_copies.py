"""A command that is stopped leaves no copy of the registry in `TMPDIR` for good."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from namestore._platform.temporary import temporary_folder
from tests.server.backup.conftest import ArchivedRegistry

ROOT = Path(__file__).resolve().parents[3]
# Stops itself with a signal, once a copy is loaded. The database is never reached.
_STOPPED = """
import signal, sys
from namestore.cli.main import cli
from namestore.server.backup import rebuild
from namestore.server.recovery.restore import restore
from tests.support.engines import config_for

command, url, number = sys.argv[1:]
rebuild.RebuiltState.finish_check = lambda *_: signal.raise_signal(int(number))
if command == "verify":
    cli(["backup", "verify", url])
restore(url, rebuild.NEWEST, config_for("postgresql://127.0.0.1:1/unused"), "dev")
"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("command", ("restore", "verify"))
async def test_sigterm_removes_the_copy_and_also_that_of_a_killed_attempt(
    archived: ArchivedRegistry, tmp_path: Path, command: str
) -> None:
    pytest.importorskip("psycopg")
    archived.take("user:ann")
    await archived.write_base()
    (temporary := tmp_path / "tmp").mkdir()

    def files_left_after(number: signal.Signals) -> list[Path]:
        words = sys.executable, "-c", _STOPPED, command, archived.url, str(number.value)
        environment = os.environ | {"TMPDIR": str(temporary)}
        assert subprocess.run(words, env=environment, cwd=ROOT, check=False).returncode == -number
        return list(temporary.rglob("*"))

    assert files_left_after(signal.SIGKILL)
    assert not files_left_after(signal.SIGTERM)


def test_a_folder_that_is_in_use_stays(tmp_path: Path) -> None:
    """Two registries can be restored on one machine at the same time."""
    with temporary_folder("copy", tmp_path) as first, temporary_folder("copy", tmp_path):
        assert first.exists()
    assert not list(tmp_path.iterdir())


def test_an_operator_s_folder_with_a_similar_name_stays(tmp_path: Path) -> None:
    """It can have the very backup that is being restored."""
    (backup := tmp_path / "namestore-restore-20261224").mkdir()
    with temporary_folder("namestore-restore", tmp_path):
        assert backup.exists()
