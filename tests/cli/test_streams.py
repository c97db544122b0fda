"""Standard streams that are closed or full: no traceback, and a code that scripts can rely on."""

import sys
from pathlib import Path

import pytest

from namestore.cli.main import cli
from tests.support.observed_store import ObservedStore

pytestmark = pytest.mark.full


@pytest.fixture(autouse=True)
def registry(store: ObservedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    store.holds("user:held")
    monkeypatch.setattr("namestore.cli.options.open_store", store.open)


def ended(*arguments: str) -> int:
    """The code with which the command line ends in this process."""
    with pytest.raises(SystemExit) as caught:
        cli.main(arguments)
    assert isinstance(caught.value.code, int)
    return caught.value.code


@pytest.mark.parametrize(
    ("command", "code"),
    (
        (("register", "user:a"), 4),
        (("--json", "register", "nonsense"), 2),
        (("--json", "register"), 2),
        (("lookup", "user:a"), 3),
        (("lookup", "--help"), 3),
        (("list",), 3),
        (("export",), 3),
    ),
)
def test_full_output_is_reported(
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    command: tuple[str, ...],
    code: int,
) -> None:
    """If the result is lost, the code is 4 after a write and 3 after a read."""
    with Path("/dev/full").open("w") as full:
        monkeypatch.setattr(sys, "stdout", full)
        assert ended(*command) == code
    said = capsys.readouterr().err
    assert "standard output cannot be written: No space left on device" in said
    assert "Traceback" not in said


def test_a_closed_standard_error_does_not_change_the_exit_code(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The command drops its messages and keeps its exit code."""
    monkeypatch.setattr(sys, "stderr", None)
    assert ended("register", "user:a") == 0
    assert ended("register", "nonsense") == 2
    assert ended("register") == 2
    assert ended("export") == 0
