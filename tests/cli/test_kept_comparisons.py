"""`reconcile` and `databases list` agree on what the registry keeps of a comparison."""

from datetime import UTC, datetime, timedelta

import pytest

from namestore import testing
from namestore.contrib.reconcile import reconcile
from tests.cli.conftest import Run
from tests.support.observed_store import ObservedStore

ROWS = "name,owner\nann,1\nbob,2\ncy,3\n"
FIX = ("reconcile", "user", "-", "--database", "eu", "--fix")


def kept(store: ObservedStore, label: str) -> tuple[int, int, int]:
    comparison = store.names.databases.get(label).namespaces[0].comparison
    return comparison.rows, comparison.matching, comparison.missing


def test_a_row_that_an_older_file_skips_does_not_match(
    run: Run, store: ObservedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = datetime.now(UTC)
    monkeypatch.setattr(testing, "_now_ms", lambda: int(now.timestamp() - 60) * 1000)
    store.names.databases.report("eu", "db", swept=True)
    store.holds("user:bob", "2")
    store.holds("user:cy", "3")  # it has no database, and is too recent to be corrected
    store.names.release("user:bob", "2")
    result = run(*FIX, "--as-of", (now - timedelta(days=1)).isoformat(), stdin=ROWS)
    assert kept(store, "eu") == (3, 1, 0)
    figures = run("databases", "list").stdout.rpartition(": ")[2]
    assert figures in result.stderr


def test_a_row_that_is_deleted_during_a_run_counts_only_against_its_database(
    store: ObservedStore,
) -> None:
    for label in ("eu", "us"):
        store.names.databases.report(label, f"db-{label}", swept=True)
    rows = [("ann", "1", "eu"), ("cy", "3", "us"), ("bob", "2", "eu")]
    readings = iter((rows, rows[:2]))
    reconcile(store.names, "user", lambda: next(readings), fix=True, databases=["eu", "us"])
    assert (kept(store, "eu"), kept(store, "us")) == ((2, 1, 0), (1, 1, 0))


def test_a_shared_row_matches_only_once_it_is_recorded(store: ObservedStore) -> None:
    """Otherwise a sweep would take a dry run for the adoption of old documents."""
    store.names.databases.report("eu", "db", swept=True)
    rows = [("ann", "1"), ("ann", "2")]
    for fix, expected in ((False, (2, 0, 1)), (True, (2, 2, 0))):
        reconcile(store.names, "user", rows.copy, fix=fix, databases=["eu"])
        assert kept(store, "eu") == expected


def test_a_label_appears_with_its_first_sweep(run: Run, store: ObservedStore) -> None:
    assert "first sweep" in run(*FIX, stdin=ROWS).stderr
    assert store.names.databases.list() == []
    store.names.databases.report("eu", "db", swept=True)
    assert "first sweep" not in run(*FIX, stdin=ROWS).stderr
    assert kept(store, "eu") == (3, 3, 0)
