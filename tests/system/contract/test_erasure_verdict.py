"""One rule in the node says whether an erasure is complete."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import pytest

from namestore import NameStore
from namestore.admin import EraseObstacle
from namestore.errors import InvalidRequest
from namestore.policy import PRESETS
from tests.support.served_node import registry
from tests.system.contract.test_erased_scopes import post_and_delete

UID = UUID("5f0c1a52-7d1e-4c3b-9a55-0e6f2b8c4d17")
NOT_FOUND = (EraseObstacle.OWNER_NOT_FOUND,)


@pytest.fixture
def names(tmp_path: Path, engine: str | None) -> Iterator[NameStore]:
    with registry(tmp_path, engine) as store:
        store.put_namespace("post", replace(PRESETS["slug"], scoped=True))
        yield store


def test_a_mistyped_owner_or_namespace_is_not_found_however_often_it_is_tried(names):
    post_and_delete(names, (str(UID), "user:marta"), (str(UID), "email:marta@example.org"))
    for owner in (UID.hex, f"{UID}\r"):
        assert names.erase(owner, if_exists=True).found_nothing
        result = names.erase(owner)
        assert (bool(result), result.obstacles) == (False, NOT_FOUND)
        assert result.owners_not_found == (owner,)
    assert names.erase(str(UID), namespace="user")
    assert names.erase(str(UID), namespace="emails").obstacles == NOT_FOUND
    assert names.history("email:marta@example.org").holdings


def test_neither_a_scope_nor_a_further_owner_counts_as_finding_the_person(names):
    post_and_delete(names, ("oid:65f0", "user:marta"), ("p7", "post:65f0/a"), ("p8", "page:b"))
    first = names.erase("65f0")
    assert (first.obstacles, first.erased_holdings, first.found_nothing) == (NOT_FOUND, 1, False)
    assert names.erase("65f0", "p8").obstacles == NOT_FOUND
    assert names.erase("65f0").obstacles == NOT_FOUND
    assert names.erase("oid:65f0", "draft").owners_not_found == ("draft",)


def test_an_erasure_can_be_repeated_with_any_options(names):
    post_and_delete(names, ("a1", "user:marta"), ("a2", "user:bob"))
    assert names.erase("a1")
    for options in ({}, {"namespace": "user"}, {"scopes": ["post:17/"]}):
        assert names.erase("a1", **options).complete
    assert names.erase("a1", "p7").owners_not_found == ("p7",)
    for namespace in ("user", "user", ""):
        assert names.erase("a2", namespace=namespace).complete


def test_a_reserved_title_is_an_obstacle_until_it_goes_or_is_kept(names):
    post_and_delete(names, ("a1", "user:marta"), ("p6", "post:a1/deleted"))
    names.register("post:a1/reserved", "p7", ttl=600)
    result = names.erase("a1", request_id="job")
    assert (bool(result), result.obstacles) == (False, (EraseObstacle.STILL_HELD,))
    assert not names.history("post:a1/deleted").holdings
    assert not names.erase("a1", keep=["post:a2/"])
    assert names.erase("a1", keep=result.held_scopes)

    names.release("post:a1/reserved", "p7")
    assert names.erase("a1", request_id="job").obstacles == (EraseObstacle.USED_REQUEST_ID,)
    assert names.erase("a1")


def test_a_namespace_dismisses_no_scope_that_may_be_the_persons(names):
    post_and_delete(names, ("17", "post:ann/about"), ("p7", "post:17/roadmap"))
    result = names.erase("17", namespace="post")
    assert result.obstacles == (EraseObstacle.UNSEARCHED_SCOPE,)
    kept = names.erase("17", namespace="post", keep=result.unsearched_scopes)
    assert (bool(kept), kept.unsearched_scopes) == (True, ())
    assert names.history("post:17/roadmap").holdings


def test_only_a_scope_that_had_nothing_is_listed_even_in_a_repetition(names):
    post_and_delete(names, ("a1", "user:marta"), ("p7", "post:marta/a"))
    for _ in range(2):
        result = names.erase("a1", scopes=["post:marta/", "posts:marta/"])
        assert (bool(result), result.scopes_not_found) == (True, ("posts:marta/",))


def test_a_name_that_another_row_keeps_is_counted(names):
    names.databases.adopt([("user:alice", owner) for owner in ("a1", "a2", "a3")], database="eu")
    results = [names.erase(owner, row_is_gone=True) for owner in ("a2", "a1", "a3")]
    assert [(each.released, each.kept_by_others) for each in results] == [(1, 1), (1, 1), (1, 0)]


@pytest.mark.parametrize("keep", (["a1"], ["p7"], [""], [f"post:{n}/" for n in range(101)]))
def test_a_wrong_keep_erases_nothing(names, keep):
    names.register("user:marta", "a1")
    with pytest.raises(InvalidRequest, match="keep"):
        names.erase("a1", "p7", keep=keep)
    assert "user:marta" in names
