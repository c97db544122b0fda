"""An export from before an erasure does not bring the person back."""

from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from namestore.contrib.reconcile import Kind, Report, reconcile
from tests.cli.test_reconciling_cost import AFTER, BEFORE, EXPORTED, set_clock
from tests.support.observed_store import ObservedStore, run_cli

ROWS = [("ann", "a"), ("marta", "m"), ("newcomer", "n")]


@pytest.fixture(autouse=True)
def _site(store: ObservedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ann and Marta have their names at the time of the export. The newcomer's is missing."""
    set_clock(monkeypatch, BEFORE)
    store.holds("user:ann", "a")
    store.holds("user:marta", "m")
    set_clock(monkeypatch, AFTER)


def fix(store: Any, rows: list[tuple[str, str]] = ROWS, as_of: datetime = EXPORTED) -> Report:
    return reconcile(store, "user", rows, as_of=as_of, fix=True)


@pytest.mark.parametrize("is_deleted_first", (True, False))
def test_the_command_registers_no_row_until_the_table_is_exported_again(
    store: ObservedStore, is_deleted_first: bool
) -> None:
    if is_deleted_first:
        store.names.release("user:marta", "m")
    assert store.names.erase("m")
    command = "reconcile", "user:", "-", "--fix"
    old = "name,owner\nann,a\nmarta,m\nnewcomer,n\n"
    result = run_cli(store, *command, "--as-of", EXPORTED.isoformat(), stdin=old)
    assert (result.exit_code, store.owners) == (1, {"user:ann": "a"})
    assert "Export the table again" in result.output

    later = AFTER + timedelta(minutes=1)
    new = old.replace("marta,m\n", "")
    result = run_cli(store, *command, "--as-of", later.isoformat(), stdin=new)
    assert (result.exit_code, store.owners) == (0, {"user:ann": "a", "user:newcomer": "n"})


@pytest.mark.parametrize("is_sharer", (False, True))
@pytest.mark.parametrize("is_piped", (True, False))
def test_an_old_export_that_looks_new_does_not_undo_an_erasure(
    store: ObservedStore, tmp_path: Path, is_piped: bool, is_sharer: bool
) -> None:
    name, owner = ("ann", "s") if is_sharer else ("marta", "m")
    store.names.databases.adopt([(f"user:{name}", owner)])
    assert store.names.erase(owner)
    store.holds("user:zoe", "z")  # a record that is newer than the erasure, and older than the file
    before = store.records
    old, copy = f"name,owner\nann,a\n{name},{owner}\n", tmp_path / "copy.csv"
    copy.write_text(old)
    result = run_cli(
        store, "reconcile", "user:", "-" if is_piped else str(copy), "--fix", stdin=old
    )
    assert (result.exit_code, store.records) == (1, before)
    assert "give --as-of" in result.output


def test_an_erasure_between_reading_the_feed_and_the_history_counts(store: ObservedStore) -> None:
    def erase(method: str, asked: Any) -> None:
        if method == "history" and any(call[0] == "watch" for call in store.calls):
            store.names.erase("m")

    store.names.release("user:marta", "m")
    store.before = erase
    assert fix(store).counts[Kind.PENDING] == 1
    assert "user:marta" not in store.owners


def test_an_erased_sharer_does_not_return_and_the_others_stay(
    store: ObservedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = [("ann", "a"), ("ann", "erased"), ("ann", "stays"), ("marta", "m")]
    set_clock(monkeypatch, BEFORE)
    reconcile(store.names, "user", lambda: rows, fix=True)
    set_clock(monkeypatch, AFTER)
    assert store.names.erase("erased")
    report = fix(store, rows)
    assert [each.row_owner for each in report.remaining if each.kind is Kind.PENDING] == ["erased"]
    assert [each.owner for each in store.records["user:ann"].shared_with] == ["stays"]


def test_a_site_without_erasures_records_a_third_owner_without_a_time(store: ObservedStore) -> None:
    for label in ("eu", "us"):
        command = "reconcile", "user:", "-", "--fix", "--database", label
        run_cli(store, *command, stdin=f"name,owner\nann,{label}.1\n")
    assert [each.owner for each in store.records["user:ann"].shared_with] == ["eu.1", "us.1"]


def test_an_erasure_in_another_namespace_holds_no_row_up(store: ObservedStore) -> None:
    store.holds("post:hello", "p")
    assert store.names.erase("p")
    assert not fix(store).remaining


def test_a_run_that_reads_the_table_is_not_held_up(store: ObservedStore) -> None:
    def rows() -> Iterator[tuple[str, str]]:
        store.names.erase("m")
        yield from (ROWS[0], ROWS[2])

    reconcile(store.names, "user", rows, fix=True)
    assert store.owners == {"user:ann": "a", "user:newcomer": "n"}


def test_an_export_that_is_older_than_the_feed_registers_no_row(
    store: ObservedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert store.names.erase("m")
    store.holds("user:zoe", "z")
    set_clock(monkeypatch, AFTER + timedelta(days=100))
    for number in range(10):  # each write drops a few old changes
        store.holds(f"post:p{number}")
    assert [each.name for each in fix(store).remaining if "older than" in each.problem] == [
        "user:marta",
        "user:newcomer",
    ]
    assert "user:marta" not in store.owners
    assert fix(store, [ROWS[2]], as_of=AFTER + timedelta(days=99)).fixed == 1
