"""Reconciling finds the differences between rows and the registry, and repairs only safe ones."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from namestore import reconcile as reconciling
from namestore import testing
from namestore.errors import InvalidRequest
from namestore.policy import policy_from
from namestore.reconcile import reconcile
from tests.support.observed_store import ObservedStore
from tests.unit.cli.conftest import Run

BEFORE, EXPORTED, AFTER = (datetime(2020, 1, day, tzinfo=UTC) for day in (1, 2, 3))
RELEASE = ("--fix", "--release", "--as-of", EXPORTED.isoformat())
ROWS = "name,owner\nAnn,1\nBOB,2\nnew,3\ncy,4\nadmin,5\nann,6\nbad\x01,7\n"


def set_clock(monkeypatch: pytest.MonkeyPatch, time: datetime) -> None:
    monkeypatch.setattr(testing, "_now_ms", lambda: int(time.timestamp() * 1000))


@pytest.fixture(autouse=True)
def names(store: ObservedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    set_clock(monkeypatch, BEFORE)
    store.names.put_namespace("user", policy_from({"profile": "username", "reserved": ["admin"]}))
    for label, owner in (("Ann", "1"), ("bob", "2"), ("cy", "other"), ("orphan", "9")):
        store.holds(f"user:{label}", owner)
    store.holds("post:hello", "1")


def differences(stdout: str) -> dict[str, tuple[str, bool]]:
    lines = map(json.loads, stdout.splitlines()[:-1])
    return {line["name"]: (line["kind"], line["fixed"]) for line in lines}


@pytest.mark.parametrize(
    ("options", "fixed"),
    (((), ()), (("--fix",), ("new",)), (RELEASE, ("new", "cy", "orphan"))),
)
def test_only_the_requested_repairs_are_made(
    run: Run, store: ObservedStore, options: tuple[str, ...], fixed: tuple[str, ...]
) -> None:
    expected = store.owners
    result = run("--json", "reconcile", "user:", "-", *options, stdin=ROWS)
    kinds = {"new": "MISSING", "admin": "MISSING", "bad\x01": "MISSING", "ann": "DUPLICATE"}
    kinds |= {"cy": "WRONG_OWNER", "orphan": "WITHOUT_ROW"}
    assert differences(result.stdout) == {
        f"user:{label}": (kind, label in fixed) for label, kind in kinds.items()
    }
    assert result.exit_code == 1
    if "new" in fixed:
        expected["user:new"] = "3"
    if "orphan" in fixed:
        expected["user:cy"] = "4"
        del expected["user:orphan"]
    assert store.owners == expected


def test_an_export_of_the_registry_has_no_differences(run: Run) -> None:
    for file_format in ("names", "csv", "jsonl"):
        exported = run("export", "user:", "--format", file_format).stdout
        result = run("reconcile", "user", "-", stdin=exported)
        assert (result.exit_code, "4 rows: matching 4" in result.stdout) == (0, True)


def test_names_that_changed_after_the_export_are_left_alone(
    run: Run, store: ObservedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = store.names
    for label in ("slow", "waiting", "early"):
        names.register(f"user:{label}", "8", ttl=timedelta(days=6))
    names.confirm("user:early", "8")
    names.claim("c1", "eu", "11", names=["user:pending"])
    set_clock(monkeypatch, AFTER)
    names.confirm("user:slow", "8")
    names.register("user:young", "10")
    names.release("user:bob", "2")
    names.update("user:cy", "other", new_owner="heir")
    expected = store.owners
    del expected["user:orphan"], expected["user:early"]
    result = run("reconcile", "user:", "-", *RELEASE, stdin="name,owner\nann,1\nbob,2\ncy,other\n")
    assert (store.owners, result.exit_code) == (expected, 0)
    assert "fixed 2; pending or recent 6" in result.stdout


def test_changes_during_the_run_are_not_differences(store: ObservedStore) -> None:
    names, table = store.names, {"ann": "1", "bob": "2", "cy": "other"}

    def rows() -> Iterator[tuple[str, str]]:
        if "cy" not in table:
            yield from table.items()
            return
        names.release("user:orphan", "9")
        names.register_many(["user:orphan", "user:young", "user:brief"], "9")
        names.release("user:cy", table.pop("cy"))
        yield from (*table.items(), ("brief", "9"))
        names.release("user:brief", "9")

    report = reconcile(names, "user", rows, fix=True, release=True)
    assert report.differences == []
    assert list(store.owners) == ["post:hello", "user:ann", "user:bob", "user:orphan", "user:young"]


@pytest.mark.parametrize("rows", ([], [("bob", "wrong")]))
def test_a_name_that_a_row_takes_after_the_comparison_stays(
    store: ObservedStore, monkeypatch: pytest.MonkeyPatch, rows: list[tuple[str, str]]
) -> None:
    """A rename and its reversal do not change the `create_revision`."""
    names, take_away = store.names, reconciling._take_away

    def late(*arguments: Any) -> None:
        names.claim("1", "eu", "2", names=["user:bobby"], old_name="user:bob")
        names.claim("2", "eu", "2", names=["user:bob"], old_name="user:bobby", follows=["1"])
        names.settle("eu", committed=["1", "2"])
        take_away(*arguments)

    monkeypatch.setattr(reconciling, "_take_away", late)
    reconcile(names, "user", lambda: [("ann", "1"), *rows], fix=True, release=True)
    assert store.owners["user:bob"] == "2"


def test_rows_that_were_read_already_need_their_time(store: ObservedStore) -> None:
    with pytest.raises(InvalidRequest, match="as_of"):
        reconcile(store.names, "user", [("ann", "1")], release=True)


@pytest.mark.parametrize(
    ("rows", "options", "advice"),
    (
        (ROWS, ("--fix", "--release"), "needs --fix and --as-of"),
        (ROWS, (*RELEASE[:3], AFTER.isoformat()), "when FILE was written"),
        (ROWS, (*RELEASE[:3], "2020-01-01T00:00"), "with a zone"),
        ("name,owner\n", RELEASE, "no row matches"),
        ("name,owner\nann,a-1\nbob,a-2\n", RELEASE, "no row matches"),
        ("name,owner\nann,1\nbob\n", RELEASE, "line 3"),
        ("name,owner\nann,1\nbo", RELEASE, "cut off"),
    ),
)
def test_doubtful_input_changes_nothing(
    run: Run, store: ObservedStore, tmp_path: Path, rows: str, options: tuple[str, ...], advice: str
) -> None:
    file, before = tmp_path / "users.csv", store.records
    file.write_text(rows)
    os.utime(file, (EXPORTED.timestamp(),) * 2)
    result = run("reconcile", "user:", str(file), *options)
    assert (result.exit_code, store.records) == (2, before)
    assert advice in " ".join(result.stderr.split())
