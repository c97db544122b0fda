"""A file or a list may be incomplete, so by default it can take only a few names away."""

from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from namestore import NameStore, testing
from namestore.contrib.reconcile import reconcile
from namestore.contrib.reconcile._source import RowSource
from namestore.errors import InvalidRequest
from tests.cli.conftest import Run
from tests.support.observed_store import ObservedStore
from tests.support.restored import restored_into
from tests.support.served_node import served_node

pytestmark = pytest.mark.full


def registered(names: NameStore, count: int) -> list[tuple[str, str]]:
    """Registers some names, and returns their rows."""
    rows = [(f"name{number}", f"owner{number}") for number in range(count)]
    names.register_many([(f"user:{name}", owner) for name, owner in rows])
    return rows


def owners(names: NameStore) -> set[tuple[str, str]]:
    return {(each.name.removeprefix("user:"), each.owner) for each in names.list("user:")}


@pytest.mark.parametrize(
    ("matching", "release_max", "limit"), ((3, None, 10), (159, None, 15), (3, 20, 20), (3, 0, 0))
)
def test_a_list_takes_names_away_only_up_to_its_limit(
    namestore: NameStore, matching: int, release_max: int | None, limit: int
) -> None:
    """The last name is handed over, and the others are released. Both count."""
    rows = registered(namestore, matching + limit + 1)
    given = [*rows[:matching], (rows[-1][0], "heir"), ("new", "newcomer")]
    options: dict[str, Any] = {"fix": True, "release": True, "release_max": release_max}
    with pytest.raises(InvalidRequest, match=f"release_max={limit + 1} "):
        reconcile(namestore, "user", given.copy, **options)
    assert owners(namestore) == set(rows)

    given[matching] = rows[-1]
    reconcile(namestore, "user", given.copy, **options)
    assert owners(namestore) == set(given)


@pytest.mark.parametrize("label", ("us", ""))
@pytest.mark.parametrize("is_handed_over", (False, True))
def test_the_limit_also_holds_for_each_database(
    namestore: NameStore, label: str, is_handed_over: bool
) -> None:
    """The rows of eu alone would allow 12 names. The label "" has the imported names."""
    in_eu = [(f"eu{number}", f"eu.{number}") for number in range(120)]
    others = [(f"other{number}", f"other.{number}") for number in range(11)]
    for database, rows in (("eu", in_eu), (label, others)):
        full_names = [(f"user:{name}", owner) for name, owner in rows]
        namestore.databases.adopt(full_names, database=database)
    given = in_eu + [(name, f"heir-of-{owner}") for name, owner in others if is_handed_over]
    with pytest.raises(InvalidRequest, match=r"its --database.* release_max=11 "):
        reconcile(namestore, "user", given.copy, fix=True, release=True)
    assert owners(namestore) == {*in_eu, *others}

    reconcile(namestore, "user", given.copy, fix=True, release=True, release_max=11)
    assert owners(namestore) == set(given)


def test_each_database_can_lose_a_tenth_of_its_names(namestore: NameStore) -> None:
    kept = []
    for label in ("eu", "us"):
        rows = [(f"{label}{number}", f"{label}.{number}") for number in range(121)]
        namestore.databases.adopt([(f"user:{name}", owner) for name, owner in rows], database=label)
        kept += rows[11:]
    reconcile(namestore, "user", kept.copy, fix=True, release=True)
    assert owners(namestore) == set(kept)


def test_the_command_says_how_to_allow_more(
    run: Run, store: ObservedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    yesterday = datetime.now(UTC) - timedelta(days=1)
    monkeypatch.setattr(testing, "_now_ms", lambda: int(yesterday.timestamp() * 1000))
    rows = registered(store.names, 40)
    file = "name,owner\n" + "".join(f"{name},{owner}\n" for name, owner in rows[:20])
    as_of = (yesterday + timedelta(hours=1)).isoformat()
    command = "reconcile", "user:", "-", "--fix", "--release", "--as-of", as_of

    refused = run(*command, stdin=file)
    assert (refused.exit_code, "--release-max 20" in refused.stderr) == (2, True)
    assert owners(store.names) == set(rows)
    assert run(*command, "--release-max", "20", stdin=file).exit_code == 0
    assert owners(store.names) == set(rows[:20])


def test_an_integration_needs_no_limit(namestore: NameStore) -> None:
    name, owner = registered(namestore, 20)[0]
    table = RowSource(lambda add: add([(name, owner, "", "")]))
    reconcile(namestore, "user", table, fix=True, release=True)
    assert owners(namestore) == {(name, owner)}


def test_the_limit_also_holds_for_the_hand_overs_in_a_closed_registry(tmp_path: Path) -> None:
    with restored_into(tmp_path / "node") as before:
        rows = registered(before, 12)
    with served_node(tmp_path / "node") as node, NameStore(node.endpoint, timeout=60) as names:
        given = [rows[0], *((name, f"heir-of-{owner}") for name, owner in rows[1:])]
        with pytest.raises(InvalidRequest, match="release_max=11 "):
            reconcile(names, "user", given.copy, fix=True)
        assert owners(names) == set(rows)
        reconcile(names, "user", given.copy, fix=True, release_max=11)
        assert owners(names) == set(given)


@pytest.mark.parametrize("release_max", (-1, "10", 0.5))
def test_a_limit_must_be_a_count(namestore: NameStore, release_max: Any) -> None:
    with pytest.raises(InvalidRequest, match="release_max is"):
        reconcile(namestore, "user", list, fix=True, release=True, release_max=release_max)
