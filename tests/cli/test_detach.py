"""`databases detach`: a site that goes on with plain calls unlocks its names."""

import json

import pytest

from namestore.errors import BelongsToRow
from tests.cli.conftest import Run
from tests.support.observed_store import ObservedStore

pytestmark = pytest.mark.full


def labels(store: ObservedStore) -> dict[str, list[str]]:
    return {
        record.name: [row.database for row in (record, *record.shared_with)]
        for record in store.names.list()
    }


def test_it_unlocks_the_names_of_one_label_in_one_namespace(run: Run, store: ObservedStore) -> None:
    adopt = store.names.databases.adopt
    adopt([("user:ann", "1"), ("user:bob", "2"), ("users:ann", "1")], database="eu", identity="x")
    adopt([("user:cem", "3")], database="us")
    rename = ("rename", "user:ann", "user:anna", "--owner", "1")
    refused = run(*rename)
    assert refused.exit_code == 1
    advised = refused.stderr.partition("run: namestore-cli ")[2].split()

    done = run("--json", *advised, "--yes")

    assert (done.exit_code, json.loads(done.stdout)["detached"]) == (0, 2)
    assert labels(store) == {
        "user:ann": [""],
        "user:bob": [""],
        "user:cem": ["us"],
        "users:ann": ["eu"],
    }
    assert run(*rename).exit_code == 0
    assert run(*advised).exit_code == 0  # nothing is left, so it does not ask


def test_it_refuses_beside_a_field_that_still_sweeps(run: Run, store: ObservedStore) -> None:
    store.names.databases.adopt([("user:ann", "1")], database="eu", identity="x")
    store.names.databases.report("eu", "x", swept=True)
    detach = "databases", "detach", "eu", "user", "--yes"
    refused = run(*detach)
    assert (refused.exit_code, labels(store)) == (1, {"user:ann": ["eu"]})

    advised = refused.stderr.partition("run: namestore-cli ")[2].split()
    assert run(*advised, "--yes").exit_code == 0
    assert (run(*detach).exit_code, labels(store)) == (0, {"user:ann": [""]})


def test_a_program_cannot_detach_a_name_either(store: ObservedStore) -> None:
    databases = store.names.databases
    databases.adopt([("user:ann", "1"), ("user:bob", "2")], database="eu", identity="x")
    databases.report("eu", "x", swept=True)
    databases.update("user:bob", "2", database="us", moving_from="eu")
    for name, owner, new_owner in (
        ("user:ann", "1", None),
        ("user:ann", "1", "3"),
        ("user:bob", "2", None),
    ):
        with pytest.raises(BelongsToRow, match="eu still sweeps"):
            databases.update(name, owner, new_owner=new_owner, database="")
    assert databases.update("user:ann", "1", database="", repair=True).database == ""


def test_a_retry_gets_its_first_answer_after_the_sweeps_have_begun(store: ObservedStore) -> None:
    databases = store.names.databases
    databases.adopt([("user:ann", "1")], database="eu", identity="x")
    first = databases.update("user:ann", "1", database="", request_id="detach")
    databases.update("user:ann", "1", database="eu", identity="x")
    databases.report("eu", "x", swept=True)
    assert databases.update("user:ann", "1", database="", request_id="detach") == first
    assert labels(store) == {"user:ann": ["eu"]}


def test_it_asks_first(run: Run, store: ObservedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    store.names.databases.adopt([("user:ann", "1")], database="eu")
    for arguments in (("eu", "user"), ("", "user", "--yes"), ("eu", "user:a", "--yes")):
        assert run("databases", "detach", *arguments).exit_code == 2
    monkeypatch.setattr("click.testing._NamedTextIOWrapper.isatty", lambda _: True)
    declined = run("databases", "detach", "eu", "user", stdin=b"n\n")
    assert (declined.exit_code, "user:ann" in declined.stderr) == (1, True)
    assert labels(store) == {"user:ann": ["eu"]}


def test_it_reports_the_names_that_keep_the_label(run: Run, store: ObservedStore) -> None:
    names = store.names
    names.databases.adopt([("user:shared", "1"), ("user:shared", "2")], database="eu")
    names.databases.adopt([("user:moving", "3")], database="us")
    names.databases.update("user:moving", "3", database="eu", moving_from="us")
    names.claims.claim("open", "eu", "4", names=["user:pending"])

    done = run("--json", "databases", "detach", "eu", "user", "--yes")

    assert (done.exit_code, json.loads(done.stdout)["left"]) == (1, 3)
    assert labels(store) == {
        "user:moving": ["eu"],
        "user:pending": ["eu"],
        "user:shared": ["", "eu"],
    }
