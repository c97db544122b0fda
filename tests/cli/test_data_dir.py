"""A mistyped --data-dir calls no name free, and creates a registry only for a first write."""

from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from namestore.cli.main import cli

pytestmark = pytest.mark.full


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def run(folder: str, command: str) -> Result:
    words = [word.format(Path.cwd()) for word in command.split()]
    options = ["--data-dir", folder, "--timeout", "60"]
    return CliRunner().invoke(cli, [*options, *words], input="user:ann\n")


@pytest.mark.parametrize("folder", ("mistyped", "."))
@pytest.mark.parametrize(
    "command",
    (
        "check user:ann",
        "lookup user:ann",
        "list",
        "release user:ann",
        "status",
        "import - --format names --owner a --dry-run",
        "namespace set user --preset username --dry-run",
        "export --output names",
        "backup create file://{}/backups",
        "erase --owner a --yes",
    ),
)
def test_a_directory_without_a_registry_is_refused(
    tmp_path: Path, folder: str, command: str
) -> None:
    result = run(folder, command)
    assert (result.exit_code, "has no registry" in result.stderr) == (2, True), result.output
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "command",
    (
        "register user:ann",
        "register --first user:ann user:bob",
        "import - --format names --owner a",
        "namespace set user --preset username",
        "cluster open",
    ),
)
def test_a_first_write_creates_a_registry_and_says_so(command: str) -> None:
    result = run("names", command)
    assert result.exit_code == 0, result.output
    assert "created a new registry in names" in result.stderr
    assert "created" not in run("names", command).stderr
    assert run("names", "list").exit_code == 0


def test_a_failed_restore_leaves_no_empty_registry(tmp_path: Path) -> None:
    for folder in ("names", "backups"):
        (tmp_path / folder).mkdir()
    result = run("names", "backup restore file://{}/backups")
    assert (result.exit_code, "there is no backup" in result.stderr) == (2, True), result.output
    assert "has no registry" in run("names", "check user:ann").stderr
