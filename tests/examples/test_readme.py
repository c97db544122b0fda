"""The Python examples in the README do what the text beside them says."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from namestore import embedded
from tests.support.programs import run_program

README = Path(__file__).resolve().parents[2] / "README.md"


def examples(page: Path) -> list[str]:
    """Returns the code on a page, except parts of Django projects: see `test_django_guide.py`."""
    found = re.findall(r"^```python\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)
    return [code for code in found if page.stem != "django" and "contrib.django" not in code]


@pytest.fixture
def readme(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[dict[str, Any]]:
    """What the examples define, with a registry in this process in place of the cluster."""
    monkeypatch.chdir(tmp_path)
    defined: dict[str, Any] = {}
    for code in examples(README):
        exec(compile(code, str(README), "exec"), defined)  # noqa: S102  # the examples are the test
    defined["names"].close()
    with embedded.open(tmp_path / "registry", timeout=60) as defined["names"]:
        yield defined


def test_sign_up_grants_a_name_once(readme: dict[str, Any]) -> None:
    """The second account is refused."""
    assert readme["sign_up"]("bob", "account-1") == "welcome, bob"
    assert readme["sign_up"]("bob", "account-2") == "bob is taken"


def test_posts_get_the_chosen_slug_or_a_short_one(readme: dict[str, Any]) -> None:
    """A taken slug is refused, not changed."""
    assert readme["publish"]("account-1", "hello") == "post:hello"
    assert readme["publish"]("account-2", "hello") == "hello is taken; choose another one"
    assert readme["publish"]("account-1", title="Hello") == "post:hello-2"
    assert re.fullmatch("post:[0-9a-f]{7}", readme["publish"]("account-1"))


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
    (tmp_path / "mypy.ini").write_text(f"[mypy]\ncache_dir = {README.parent}/.mypy_cache/examples")
    signature = "def sign_up(names: NameStore, username: str, account: str) -> str: ..."
    (tmp_path / "accounts.pyi").write_text(f"from namestore import NameStore\n{signature}\n")
    # Some functions of the examples have no types, and some are shown twice.
    lenient = (
        *("--allow-untyped-defs", "--allow-untyped-calls", "--allow-incomplete-defs"),
        *("--disable-error-code=no-redef", "--follow-imports=silent"),
    )
    mypy = (sys.executable, "-m", "mypy", "--strict", *lenient, ".")
    environment = os.environ | {"MYPYPATH": str(README.parent)}
    checked = run_program(*mypy, cwd=tmp_path, env=environment, timeout=250)
    assert checked.returncode == 0, checked.stdout
