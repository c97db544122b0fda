"""`reconcile` and `databases list` agree on what the registry keeps of a comparison."""

from datetime import UTC, datetime, timedelta

import pytest

from namestore import testing
from namestore.contrib.reconcile import reconcile
from tests.cli.conftest import Run
from tests.cli.test_reconciling_cost import AFTER, BEFORE, EXPORTED, set_clock
from tests.support.observed_store import ObservedStore

pytestmark = pytest.mark.full

ROWS = "name,owner\nann,1\nbob,2\ncy,3\n"
OLDER_ROWS = "name,owner\nann,1\nbob,2\n"
DRY_RUN = ("reconcile", "user", "-", "--database", "eu")
FIX = (*DRY_RUN, "--fix")
OF_EXPORT = ("--as-of", EXPORTED.isoformat())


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
    """Otherwise a dry run would look like the adoption of old rows."""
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


@pytest.fixture
def warned(run: Run, store: ObservedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    """After the time `EXPORTED`, a dry run has found that the last row of `ROWS` lacks its name."""
    set_clock(monkeypatch, BEFORE)
    store.names.databases.report("eu", "db", swept=True)
    run(*FIX, stdin=OLDER_ROWS)
    set_clock(monkeypatch, AFTER)
    run(*DRY_RUN, *OF_EXPORT, stdin=ROWS)
    assert kept(store, "eu") == (3, 2, 1)


@pytest.mark.usefixtures("warned")
@pytest.mark.parametrize("as_of", (OF_EXPORT, ()))
@pytest.mark.parametrize("command", (DRY_RUN, FIX))
@pytest.mark.parametrize("rows", (OLDER_ROWS, "name,owner\nann,1\n", f"{OLDER_ROWS}ann,1\n"))
def test_an_older_file_ends_no_warning(
    run: Run, store: ObservedStore, command: tuple[str, ...], as_of: tuple[str, ...], rows: str
) -> None:
    result = run(*command, *as_of, stdin=rows)
    assert kept(store, "eu") == (3, 2, 1)
    assert "give --as-of" in result.stderr


@pytest.mark.usefixtures("warned")
@pytest.mark.parametrize("command", (DRY_RUN, FIX))
def test_an_older_file_with_other_missing_rows_changes_no_count(
    run: Run, store: ObservedStore, command: tuple[str, ...]
) -> None:
    run(*command, *OF_EXPORT, stdin=f"{OLDER_ROWS}dan,4\neve,5\n")
    assert kept(store, "eu") == (3, 2, 1)


@pytest.mark.usefixtures("warned")
@pytest.mark.parametrize("as_of", (OF_EXPORT, ()))
def test_the_real_run_with_the_same_file_ends_the_warning(
    run: Run, store: ObservedStore, as_of: tuple[str, ...]
) -> None:
    run(*FIX, *as_of, stdin=ROWS)
    assert kept(store, "eu") == (3, 3, 0)


@pytest.mark.usefixtures("warned")
def test_a_newer_file_ends_the_warning(run: Run, store: ObservedStore) -> None:
    later = AFTER + timedelta(minutes=1)
    run(*DRY_RUN, "--as-of", later.isoformat(), stdin=OLDER_ROWS)
    assert kept(store, "eu") == (2, 2, 0)
