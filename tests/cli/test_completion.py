"""The help's line for a shell installs completion there."""

import os
import shutil
from pathlib import Path

import pytest

from tests.cli.conftest import Run
from tests.support.programs import run_program


@pytest.mark.full
@pytest.mark.skipif(not shutil.which("zsh"), reason="needs zsh")
def test_a_plain_zsh_completes_without_an_error_or_a_question(run: Run, tmp_path: Path) -> None:
    """zsh would ask about a folder of functions that others may write to."""
    (tmp_path / "open").mkdir()
    (tmp_path / "open").chmod(0o777)
    (tmp_path / ".zshrc").write_text(f"fpath+=(~/open)\n{run('completion', 'zsh').stdout}")
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    done = run_program("zsh", "-dic", "echo $_comps[namestore-cli]", env=environment)
    assert (done.stdout, done.stderr) == ("_namestore_cli_completion\n", "")
