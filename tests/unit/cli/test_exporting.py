"""Exporting: formats, files that are whole or absent, and order."""

from __future__ import annotations

import errno
import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from namestore import errors
from tests.support.observed_store import ObservedStore, observed_store, run_cli
from tests.unit.cli.conftest import Run

AWKWARD = {
    "user:a,b": "o",
    'user:"quoted"': "",
    "user:\u00e9\u00e8": "two\nlines",
    "user:plain": "o,1",
}


def fill(store: ObservedStore) -> None:
    for name, owner in AWKWARD.items():
        store.holds(name, owner, b"\x00\xff")


def test_export_writes_canonical_names_in_byte_order(run: Run, store: ObservedStore) -> None:
    """One a line, as sort(1) would put them in the C locale."""
    fill(store)
    result = run("export")
    assert result.stdout.splitlines() == sorted(AWKWARD, key=str.encode)
    assert "exported 4 names at revision 4" in result.stderr


def test_csv_round_trips_into_import(run: Run, store: ObservedStore) -> None:
    """Names and owners come back as they were, whatever they hold."""
    fill(store)
    written = run("export", "--format", "csv").stdout
    with observed_store() as other:
        assert run_cli(other, "import", "-", stdin=written).exit_code == 0
        assert other.owners == AWKWARD


def test_output_file_is_replaced_whole(run: Run, store: ObservedStore, tmp_path: Path) -> None:
    """Nothing else is left beside it."""
    fill(store)
    path = tmp_path / "names.csv"
    path.write_text("old")
    result = run("--json", "export", "--format", "csv", "--output", str(path))
    assert path.read_text().startswith("name,owner\n")
    assert list(tmp_path.iterdir()) == [path]
    assert json.loads(result.stdout) == {"exported": 4, "output": str(path), "revision": 4}


@pytest.mark.parametrize(
    ("error", "code"), ((errors.NoQuorum("no majority"), 3), (KeyboardInterrupt(), 130))
)
def test_output_file_is_never_half_written(
    run: Run, store: ObservedStore, tmp_path: Path, error: BaseException, code: int
) -> None:
    """What was there before stays, and what was begun is removed."""
    fill(store)
    path = tmp_path / "names"
    path.write_text("old")
    store.break_off("export", 2, error)
    result = run("export", "--output", str(path))
    assert result.exit_code == code
    assert path.read_text() == "old"
    assert list(tmp_path.iterdir()) == [path]


def test_an_output_file_that_cannot_be_written_is_reported(
    run: Run, store: ObservedStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The exit code is 3. The error names the given file, not the temporary one."""
    fill(store)
    monkeypatch.setattr(
        os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
    )
    path = tmp_path / "names"
    result = run("export", "--output", str(path))
    assert result.exit_code == 3
    assert f"{path} could not be written: No space left on device" in result.stderr
    assert "partial" not in result.stderr
    assert list(tmp_path.iterdir()) == []


def test_who_may_read_the_file_that_is_replaced_may_read_the_new_one(
    run: Run, store: ObservedStore, tmp_path: Path
) -> None:
    """And nobody else: it may hold addresses."""
    store.holds("user:a")
    output = tmp_path / "names"
    output.touch()
    output.chmod(0o600)
    assert run("export", "--output", str(output)).exit_code == 0
    assert output.stat().st_mode & 0o777 == 0o600
    assert output.read_text() == "user:a\n"


# -- a whole registry ------------------------------------------------------------------------------


@pytest.fixture
def exported(run: Run, store: ObservedStore) -> list[str]:
    """The lines of an export of a whole registry."""
    fill(store)
    return run("export", "--format", "jsonl").stdout.splitlines(keepends=True)


@pytest.fixture
def other() -> Iterator[ObservedStore]:
    """Another registry, which is empty."""
    with observed_store() as made:
        yield made


def test_an_export_of_all_names_is_restored(exported: list[str], other: ObservedStore) -> None:
    """A dry run only reads it."""
    lines = "".join(exported)
    assert run_cli(other, "import", "-", "--dry-run", stdin=lines).exit_code == 0
    assert other.calls == []
    result = run_cli(other, "import", "-", stdin=lines)
    assert "restored 4 names at revision 4" in result.stdout
    assert other.owners == AWKWARD


def test_an_export_of_an_earlier_release_is_restored(
    exported: list[str], other: ObservedStore
) -> None:
    """Its lines lack the fields that were added since."""
    lines = "".join(exported).replace(',"expire_time":null', "")
    assert lines != "".join(exported)
    assert run_cli(other, "import", "-", stdin=lines).exit_code == 0
    assert other.owners == AWKWARD


def test_only_an_empty_registry_is_restored(exported: list[str], other: ObservedStore) -> None:
    """Into another one the names can be registered anew, with their owners and payloads."""
    other.holds("user:there")
    refused = run_cli(other, "import", "-", stdin="".join(exported))
    assert refused.exit_code == 1
    assert "--anew" in refused.stderr
    anew = run_cli(other, "import", "-", "--anew", "--owner", "d", stdin="".join(exported))
    assert anew.exit_code == 0
    assert other.owners == {"user:there": ""} | {n: owner or "d" for n, owner in AWKWARD.items()}
    assert {record.payload for record in other.records.values()} == {b"", b"\x00\xff"}


@pytest.mark.parametrize(
    ("change", "said"),
    (
        (lambda lines: lines[:-1], "is not complete"),
        (
            lambda lines: [lines[0].replace('"owner":""', '"owner":"eve"'), *lines[1:]],
            "was changed",
        ),
        (lambda lines: [*lines, lines[0]], "should be the last"),
        (lambda lines: [lines[0], "{}\n", *lines[1:]], "line 2 is not from an export"),
    ),
    ids=("cut off", "edited", "continued", "mixed"),
)
def test_an_export_that_was_changed_restores_nothing(
    exported: list[str],
    other: ObservedStore,
    change: Callable[[list[str]], list[str]],
    said: str,
) -> None:
    """The file is read to its end first."""
    result = run_cli(other, "import", "-", stdin="".join(change(exported)))
    assert result.exit_code == 2
    assert said in result.stderr
    assert other.calls == []
