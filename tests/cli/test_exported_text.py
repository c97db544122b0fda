"""Visitors' texts stay texts: in an export, in a spreadsheet and on a terminal."""

import csv
import io
import os
import sys
import tomllib
import unicodedata
from pathlib import Path
from random import Random

import pytest

from namestore.cli.main import cli
from tests.cli.conftest import Run
from tests.support.observed_store import ObservedStore, observed_store, run_cli

pytestmark = pytest.mark.full

# What a reader or a spreadsheet could take for syntax.
NAME_PIECES = (
    *"=+-@'\",;|#{[\\ a7\uff1d\u202e\u2028\ufeff\u738b",
    *("name", "owner", "login", "sep=", "Time: 1.000 ms", "(1 row)", "1.2E+17"),
)
OWNER_PIECES = (*NAME_PIECES, "\t", "\r", "\n", "\r\n", "\x1b", "\x85")


def fill(store: ObservedStore, seed: int) -> dict[str, str]:
    """Registers a few names, or more than the lines that decide the format of a file."""
    random = Random(seed)
    for _ in range(random.choice((1, 2, 3, 120))):
        local_part = "".join(random.choices(NAME_PIECES, k=random.randint(1, 5)))
        owner = "".join(random.choices(OWNER_PIECES, k=random.randint(0, 5)))
        store.names.register(unicodedata.normalize("NFC", f"note:{local_part}"), owner)
    return store.owners


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("file_format", ("csv", "jsonl", "names"))
def test_any_names_and_owners_survive_an_export(
    run: Run, store: ObservedStore, file_format: str, seed: int
) -> None:
    owners = fill(store, seed)
    exported = run("export", "--format", file_format).stdout_bytes
    options: tuple[str, ...] = ()
    if file_format == "names":  # the option keeps the spaces at the end of a name
        owners, options = dict.fromkeys(owners, ""), ("--format", "names")
    for command in (("import", "-"), ("reconcile", "note:", "-", "--fix")):
        with observed_store() as other:
            result = run_cli(other, *command, *options, stdin=exported)
            assert (result.exit_code, other.owners) == (0, owners), result.output


@pytest.mark.parametrize("delimiter", ",;\t")
def test_no_cell_of_an_export_is_a_formula(run: Run, store: ObservedStore, delimiter: str) -> None:
    for seed in range(8):
        fill(store, seed)
    store.holds("note:x;=6*7;", "=1+1")
    text = run("export", "--format", "csv").stdout_bytes.decode()
    assert "note:x;'=6*7;,'=1+1,yes\n" in text
    rows = csv.reader(io.StringIO(text, newline=""), delimiter=delimiter)
    assert not [cell for row in rows for cell in row if cell.lstrip(" ").startswith(tuple("=+-@"))]


def test_an_export_survives_being_saved_by_a_spreadsheet(run: Run, store: ObservedStore) -> None:
    owners = fill(store, 5)
    text, saved = run("export", "--format", "csv").stdout_bytes.decode(), io.StringIO()
    rows = csv.reader(io.StringIO(text, newline=""))
    csv.writer(saved, delimiter=";", quoting=csv.QUOTE_ALL).writerows(rows)
    assert '"yes"' in saved.getvalue()
    with observed_store() as other:
        result = run_cli(other, "import", "-", stdin=saved.getvalue().encode("utf-8-sig"))
        assert (result.exit_code, other.owners) == (0, owners)


@pytest.mark.parametrize("delimiter", ",;\t")
def test_owners_that_look_rounded_survive_an_export_and_a_spreadsheet(
    run: Run, store: ObservedStore, delimiter: str
) -> None:
    texts = ("17.0", "1,5E+10", " 17.0 ", "17.0\n", "'17.0", "-1.0", "a;17.0", "NULL", "a\\\\b")
    for number, owner in enumerate(texts):
        store.holds(f"note:{number}", owner)
        store.holds(f"note:{number};=1", owner)
    text, saved = run("export", "--format", "csv").stdout_bytes.decode(), io.StringIO()
    assert "note:0,'17.0,number\n" in text
    csv.writer(saved, delimiter=delimiter).writerows(csv.reader(io.StringIO(text, newline="")))
    with observed_store() as other:
        result = run_cli(other, "import", "-", stdin=saved.getvalue())
        assert (result.exit_code, other.owners) == (0, store.owners), result.output


@pytest.mark.parametrize(
    "text", ("name,owner\nnote:a,17.0\n", "name,owner,formulas_escaped\nnote:a,17.0,\n")
)
def test_an_older_export_with_such_an_owner_opens_if_the_user_calls_it_unchanged(
    run: Run, store: ObservedStore, text: str
) -> None:
    refused = run("import", "-", stdin=text)
    assert (refused.exit_code, "--format export" in refused.stderr, store.owners) == (2, True, {})
    assert run("import", "-", "--format", "export", stdin="id,name\n1,note:b\n").exit_code == 2
    assert run("import", "-", "--format", "export", stdin=text).exit_code == 0
    assert store.owners == {"note:a": "17.0"}


def test_an_older_export_keeps_the_apostrophe_before_a_number(
    run: Run, store: ObservedStore
) -> None:
    text = "name,owner,formulas_escaped\nnote:a;'=1,'17.0,yes\n"
    assert (run("import", "-", stdin=text).exit_code, store.owners) == (0, {"note:a;=1": "'17.0"})


@pytest.mark.parametrize("heading", ("name,owner", '"name","owner"'))
def test_other_tables_keep_their_apostrophes(run: Run, store: ObservedStore, heading: str) -> None:
    assert run("import", "-", stdin=f"{heading}\nnote:a,'-7\n").exit_code == 0
    assert store.owners == {"note:a": "'-7"}


@pytest.mark.parametrize(
    ("file_format", "line"),
    (("csv", rb"note:a\u202eb,o\x1b[2J,"), ("names", rb"note:a\u202eb")),
)
def test_an_export_sends_no_control_characters_to_a_terminal(
    store: ObservedStore, monkeypatch: pytest.MonkeyPatch, file_format: str, line: bytes
) -> None:
    store.holds("note:a\u202eb", "o\x1b[2J")
    ours, theirs = os.openpty()
    with os.fdopen(ours, "rb") as screen, os.fdopen(theirs, "w") as terminal:
        with monkeypatch.context() as patch:
            patch.setattr("namestore.cli.options.open_store", store.open)
            patch.setattr(sys, "stdout", terminal)
            words = ["--endpoints", "127.0.0.1:1", "export", "--format", file_format]
            with pytest.raises(SystemExit, match="0"):
                cli.main(words)
        if file_format == "csv":
            screen.readline()
        assert screen.readline().rstrip() == line


def test_a_policy_is_printed_without_control_characters(run: Run, tmp_path: Path) -> None:
    policy = tmp_path / "policy.toml"
    policy.write_text('profile = "exact"\nreserved = ["a\\u202eb", "c\\U000e0041", "zo\\u00e9"]\n')
    changes = run("namespace", "set", "note", "--policy", str(policy)).stdout
    printed = run("namespace", "get", "note").stdout
    for text in (changes, printed):
        assert '"a\\u202eb", "c\\U000e0041", "zo\u00e9"' in text
    assert tomllib.loads(printed)["reserved"] == tomllib.loads(policy.read_text())["reserved"]
