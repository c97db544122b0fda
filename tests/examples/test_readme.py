"""The README and the tutorial show what really happens, and all examples have valid types."""

from __future__ import annotations

import doctest
import os
import re
import shlex
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from namestore.localcluster import LocalCluster
from tests.support.programs import run_program

README = Path(__file__).resolve().parents[2] / "README.md"
TUTORIAL = README.parent / "docs" / "tutorial.md"


def examples(page: Path) -> list[str]:
    """Returns the code on a page, except parts of Django projects: see `test_django_guide.py`."""
    found = re.findall(r"^```python\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)
    # The last two continue the guides for Django and SQLAlchemy, whose tests run them.
    is_part = page.stem.startswith(("django", "moving-a-row", "life-of-an-account"))
    return [code for code in found if not is_part and "contrib.django" not in code]


def follow(page: Path, cluster: LocalCluster) -> None:
    """Runs the Python sessions on a page, and compares what they print."""
    sessions = re.findall(r"(?ms)^```pycon\n(.*?)^```$", page.read_text())
    text = re.sub(r'"127\.0\.0\.1:.*"', f'"{cluster.endpoints}", timeout=60', "".join(sessions))
    session = doctest.DocTestParser().get_doctest(text, {}, page.name, None, None)
    result = doctest.DocTestRunner(optionflags=doctest.ELLIPSIS).run(session, clear_globs=False)
    session.globs["names"].close()
    assert result.failed == 0


def run_shown(command: str, directory: Path) -> str:
    """Runs a command of namestore, and returns its output."""
    program, *arguments = shlex.split(command.replace("cluster up", "cluster up --base-port 0"))
    if program == "namestore-cli":
        arguments += ["--timeout", "60"]
    ended = run_program(Path(sys.executable).with_name(program), *arguments, cwd=directory)
    assert ended.returncode in (0, 1), ended.stderr
    return str(ended.stdout)


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path
    if (tmp_path / ".namestore" / "cluster.toml").exists():
        run_shown("namestore-local-cluster down", tmp_path)


@pytest.mark.cluster
def test_the_readme_can_be_followed(directory: Path) -> None:
    for command in re.findall(r"(?m)^    (namestore-.*)", README.read_text()):
        run_shown(command, directory)
    follow(README, LocalCluster(directory / ".namestore"))


@pytest.mark.cluster
def test_the_tutorial_can_be_followed(directory: Path) -> None:
    steps = re.findall(r"(?m)^\$ (namestore-.*)\n((?:[^$`].*\n)*)", TUTORIAL.read_text())
    for command, shown in steps:
        if "down" in command:
            follow(TUTORIAL, LocalCluster(directory / ".namestore"))
        output = run_shown(command, directory)
        assert re.fullmatch(".*".join(map(re.escape, shown.split("[…]"))), output, re.DOTALL), (
            output
        )


# What the examples of an application use, and what a refusal says without a check for None.
APPLICATION = """
import namestore.aio

class UsernameNotAvailable(Exception): ...
def insert_user_row(username: str, account_id: str) -> None: ...

async def taken_by(names: namestore.aio.NameStore) -> str:
    result = await names.register("user:alice", owner="account-17")
    return result.record.name if result else result.record.owner
"""


@pytest.mark.slow
def test_examples_pass_a_strict_type_checker(tmp_path: Path) -> None:
    for page in (README, *(README.parent / "docs").rglob("*.md")):
        programs: list[list[str]] = [[]]
        for code in examples(page):
            if "NameStore(" in code:  # a client: another program
                programs.append([])
            programs[-1].append(code)
        for number, program in enumerate(filter(None, programs)):
            name = f"{page.stem.replace('-', '_')}_{number}.py"
            (tmp_path / name).write_text("\n".join((APPLICATION, *program)))
    settings = f"[mypy]\ncache_dir = {README.parent}/.mypy_cache/examples\n"
    settings += "[mypy-boto3,beanie,mongoengine]\nignore_missing_imports = True"
    (tmp_path / "mypy.ini").write_text(settings)
    signature = "def sign_up(names: NameStore, username: str, account: str) -> str: ..."
    (tmp_path / "accounts.pyi").write_text(f"from namestore import NameStore\n{signature}\n")
    # Some functions of the examples have no types, and some are shown twice.
    lenient = (
        *("--allow-untyped-defs", "--allow-untyped-calls", "--allow-incomplete-defs"),
        *("--disable-error-code=no-redef", "--follow-imports=silent", "--allow-subclassing-any"),
    )
    mypy = (sys.executable, "-m", "mypy", "--strict", *lenient, ".")
    environment = os.environ | {"MYPYPATH": str(README.parent)}
    checked = run_program(*mypy, cwd=tmp_path, env=environment, timeout=250)
    assert checked.returncode == 0, checked.stdout
