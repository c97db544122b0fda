"""An import of this registry's export does not bring an erased person back."""

from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from namestore.errors import PermissionDenied
from namestore.policy import PRESETS
from tests.cli.conftest import Run
from tests.cli.test_reconciling_cost import set_clock
from tests.support.observed_store import EPOCH, ObservedStore, observed_store, run_cli

GOLDEN = Path(__file__).parents[1] / "system/golden/exports"


def exported(store: ObservedStore) -> str:
    return run_cli(store, "export").stdout


def wait_for_feed_to_drop(store: ObservedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    set_clock(monkeypatch, EPOCH + timedelta(days=100))
    for number in range(10):  # each write drops a few old changes
        store.holds(f"post:p{number}")


@pytest.mark.parametrize("is_older_than_feed", (False, True))
@pytest.mark.parametrize("is_deleted_first", (False, True))
def test_an_erased_record_returns_only_despite_erasures(
    store: ObservedStore, run: Run, is_deleted_first: bool, is_older_than_feed: bool
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        store.holds("email:marta", "m")
        store.holds("user:ann", "a")
        store.holds("user:marta", "m")
        export = exported(store)
        if is_older_than_feed:
            wait_for_feed_to_drop(store, patch)
        store.names.release("user:ann", "a")
        if is_deleted_first:
            store.names.release("user:marta", "m")
        assert store.names.erase("m")

        for options in (["--dry-run"], []):
            result = run("import", "-", *options, stdin=export)
            assert result.exit_code == 1
            assert "line 3: refused: user:marta was erased" in result.stderr
            assert "granted 1, already yours 0, taken 0, refused 2" in result.stdout
        assert "m" not in store.owners.values()
        assert store.owners["user:ann"] == "a"

        assert run("import", "-", "--despite-erasures", stdin=export).exit_code == 0
        assert store.owners["user:marta"] == "m"


def test_an_override_for_a_reserved_word_brings_no_erased_owner_back(
    store: ObservedStore, run: Run
) -> None:
    store.names.put_namespace("user", PRESETS["username"])
    assert store.names.register("user:admin", "a", override=True)
    store.holds("user:marta", "m")
    export = exported(store)
    store.names.release("user:admin", "a")
    assert store.names.erase("m")
    result = run("import", "-", "--override", stdin=export)
    assert result.exit_code == 1
    assert "line 2: refused: user:marta was erased" in result.stderr
    assert store.owners == {"user:admin": "a"}

    line = export.splitlines()[1]
    assert run("import", "-", "--despite-erasures", "--override", stdin=line).exit_code == 0
    assert store.owners["user:marta"] == "m"


@pytest.mark.parametrize("is_older_than_feed", (False, True))
def test_an_erased_owner_who_had_handed_the_name_over_does_not_return(
    store: ObservedStore, run: Run, is_older_than_feed: bool
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        store.holds("user:shop", "m")
        export = exported(store)
        if is_older_than_feed:
            wait_for_feed_to_drop(store, patch)
        store.names.update("user:shop", "m", new_owner="heir")
        store.names.release("user:shop", "heir")
        assert store.names.erase("m")
        assert run("import", "-", stdin=export).exit_code == 1
        assert "user:shop" not in store.owners


def test_a_giver_is_skipped_as_soon_as_the_event_of_the_line_is_erased(
    store: ObservedStore, run: Run
) -> None:
    """In format 1 of the log, no new event follows the erasure of a giver."""
    store.holds("user:shop", "m")
    export = exported(store)
    store.names.update("user:shop", "m", new_owner="heir")
    store.names.release("user:shop", "heir")
    before = store.names.history("user:shop")
    assert store.names.erase("m")
    store.answers["history"] = lambda name: before  # the import reads the feed up to its revision
    assert run("import", "-", stdin=export).exit_code == 1
    assert not store.owners


@pytest.mark.parametrize(
    "table",
    (
        *(pytest.param(each.read_bytes(), id=each.name) for each in sorted(GOLDEN.glob("*.csv"))),
        b'\xef\xbb\xbf"name";"owner";"formulas_escaped"\r\n"note:marta";"m";\r\n',
        "name\towner\tformulas_escaped\r\nnote:marta\tm\t\r\n".encode("utf-16"),
        b"Lost names,,,\n,,,\nname,owner,formulas_escaped,\nnote:marta,m,,\n",
        b"Owner, Name, Checked\nm, note:marta, yes\n",
        b"name,owner\nuser:ann,a\nnote:marta,m\n",
    ),
)
def test_an_exported_table_is_refused_after_an_erasure(
    store: ObservedStore, run: Run, table: bytes
) -> None:
    store.holds("note:marta", "m")
    assert store.names.erase("m")
    command = "import", "-", "--name-column", "name"
    for options in ([], ["--dry-run"], ["--override"]):
        result = run(*command, *options, stdin=table)
        assert result.exit_code == 2
        assert "--despite-erasures" in result.stderr
    assert not store.owners
    assert run(*command, "--despite-erasures", stdin=table).exit_code == 0
    assert store.owners


def test_an_erasure_refuses_no_other_table(store: ObservedStore, run: Run) -> None:
    store.holds("user:marta", "m")
    assert store.names.erase("m")
    assert run("import", "-", stdin="name,owner,formulas_escaped\npost:hello,p,\n").exit_code == 0
    assert run("import", "-", "--prefix", "user:", stdin="name,owner\nann,a\n").exit_code == 0
    assert run("import", "-", stdin="username,owner\nuser:bob,b\n").exit_code == 0
    assert store.owners == {"post:hello": "p", "user:ann": "a", "user:bob": "b"}


def test_a_table_may_begin_with_a_name_that_the_policy_refuses(
    store: ObservedStore, run: Run
) -> None:
    store.names.put_namespace("user", PRESETS["username"])
    assert run("import", "-", stdin="name,owner\nuser:a b!,x\nuser:ann,a\n").exit_code == 2
    assert store.owners == {"user:ann": "a"}


def test_the_heir_of_an_erased_owner_returns(store: ObservedStore, run: Run) -> None:
    store.holds("user:first", "f")  # with its line, the import reads the whole feed
    store.holds("user:shop", "m")
    store.names.update("user:shop", "m", new_owner="heir")
    export = exported(store)
    assert store.names.erase("m")
    store.names.release("user:shop", "heir")
    assert run("import", "-", stdin=export).exit_code == 0
    assert store.owners["user:shop"] == "heir"


def test_an_erased_sharer_does_not_return_and_the_others_stay(
    store: ObservedStore, run: Run
) -> None:
    store.names.databases.adopt([("user:ann", owner) for owner in ("a", "erased", "stays")])
    export = exported(store)
    assert store.names.erase("erased")
    result = run("import", "-", stdin=export)
    assert result.exit_code == 1
    assert result.stderr.count("may have been erased") == 1
    assert [each.owner for each in store.records["user:ann"].shared_with] == ["stays"]


@pytest.mark.parametrize(("namespace", "seconds"), (("user", 1), ("post", 0)))
def test_another_registrys_record_with_the_same_revision_is_imported(
    store: ObservedStore, namespace: str, seconds: int
) -> None:
    store.holds("user:ann", "a")
    store.holds("post:hello", "a")
    export = exported(store)
    with observed_store() as other, pytest.MonkeyPatch.context() as patch:
        set_clock(patch, EPOCH + timedelta(seconds=seconds))
        other.holds(f"{namespace}:test", "tester")
        assert other.names.erase("tester")
        assert run_cli(other, "import", "-", stdin=export).exit_code == 0
        assert other.owners == store.owners


def test_no_line_of_an_export_is_imported_without_the_feed(store: ObservedStore, run: Run) -> None:
    def deny(method: str, asked: Any) -> None:
        if method == "watch":
            raise PermissionDenied("no right")

    store.holds("user:marta", "m")
    export = exported(store)
    assert store.names.erase("m")
    store.before = deny
    result = run("import", "-", stdin=export)
    assert result.exit_code != 0
    assert "the rights read and watch" in result.stderr
    assert not store.owners
    assert run("import", "-", stdin="user:ann\n").exit_code == 0
