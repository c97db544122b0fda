"""In all three programs, no option takes another option as its value, and no summary is cut."""

import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from namestore.cli.main import cli
from namestore.localcluster._cli import cli as local_cluster
from namestore.server.main import main as server


def commands_of(command: click.Command) -> Iterator[click.Command]:
    yield command
    if isinstance(command, click.Group):
        for each in command.commands.values():
            yield from commands_of(each)


@pytest.mark.parametrize("program", (cli, server, local_cluster), ids=("cli", "server", "local"))
def test_each_option_of_each_command_refuses_a_missing_value(program: click.Command) -> None:
    for command in commands_of(program):
        options = [each for each in command.params if isinstance(each, click.Option)]
        for option in (each for each in options if not each.is_flag):
            for following in ("--help", f"{options[-1].opts[0]}=1", "--"):
                with pytest.raises(click.BadParameter, match="it is missing before"):
                    command.make_context(command.name, [option.opts[0], following])


@pytest.mark.parametrize("program", (cli, server, local_cluster), ids=("cli", "server", "local"))
def test_no_summary_of_a_command_is_cut_on_a_narrow_terminal(program: click.Command) -> None:
    cut = []
    for command in commands_of(program):
        # click leaves two of the terminal's 80 columns empty.
        text = command.get_help(click.Context(command, terminal_width=78))
        cut += re.findall(r"(?m)^  [a-z-]+  .*\.\.\.$", text)
    assert cut == []


def test_an_unset_variable_does_not_make_a_dry_run_real(tmp_path: Path) -> None:
    command = ["--data-dir", str(tmp_path / "names"), "import", "-", "--owner", "--dry-run"]
    result = CliRunner().invoke(cli, command, input="user:ann\n")
    assert (result.exit_code, "write --owner=--dry-run" in result.stderr) == (2, True)
    assert not (tmp_path / "names").exists()


@pytest.mark.parametrize(
    ("words", "title"),
    (
        (["--title=--json", "post:"], "--json"),
        (["--title", "--- news", "post:"], "--- news"),
        (["--title", "-17", "--json", "post:"], "-17"),
    ),
)
def test_a_value_can_begin_with_dashes(words: list[str], title: str) -> None:
    assert cli.commands["slug"].make_context("slug", words).params["title"] == title
