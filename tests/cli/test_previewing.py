"""The preview of all databases in docs/guides/adopting.md, with its file and its commands."""

import re
from pathlib import Path

import pytest

from namestore import PRESETS
from tests.cli.conftest import Run
from tests.cli.test_reconciling import BEFORE, RELEASE, set_clock
from tests.support.guides import commands_in, section_of
from tests.support.observed_store import ObservedStore


def test_one_file_predicts_the_shared_names_and_chooses_their_holders(
    run: Run, store: ObservedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    section = section_of("adopting.md", "Preview all databases")
    (table,) = re.findall(r"(?s)```text\n(.*?)```", section)
    preview, register = (each.split()[1:] for each in commands_in(section))
    header, *rows = table.splitlines()
    set_clock(monkeypatch, BEFORE)  # so that each export is newer than the last change
    store.names.put_namespace("user", PRESETS["username"])
    Path("all-users.csv").write_text(table)

    assert "shared 1" in run(*preview).stdout
    assert not store.records
    assert "shared 1" in run(*register).stdout

    rows.remove("bob,eu.users.3")  # deleted before the real runs
    for label in ("eu", "us"):  # the younger account's database comes first
        own = "\n".join([header, *(row for row in rows if f",{label}." in row), ""])
        run("reconcile", "user:", "-", "--database", label, "--fix", stdin=own)
    record = store.names.lookup("user:alice")
    sharing = [(row.owner, row.database) for row in (record, *record.shared_with)]
    assert sharing == [("us.users.7", "us"), ("eu.users.17", "eu")]

    again = "\n".join([header, *rows, ""])
    run("reconcile", "user:", "-", *RELEASE, stdin=again)
    assert list(store.records) == ["user:alice"]
