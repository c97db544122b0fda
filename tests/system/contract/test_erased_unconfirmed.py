"""An erasure removes the unconfirmed holdings of the person's names, whoever owned them."""

import time
from collections.abc import Iterator
from contextlib import suppress
from itertools import count, islice
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from namestore import NameStore, RequestedClaim
from namestore.errors import BelongsToRow, InvalidRequest, RequestIdReused
from namestore.policy import HoldBack, Policy
from namestore.server.service.erasure import calls as erasure
from namestore.server.service.node import Node
from tests.support.served_node import registry
from tests.system.contract.test_owners import events

NAME = "email:petra@example.org"
OTHER_NAME = "email:bob@example.org"


@pytest.fixture
def names(tmp_path: Path, engine: str | None) -> Iterator[NameStore]:
    with registry(tmp_path, engine) as store:
        yield store


def sign_up(names: NameStore, owner: str, name: str = NAME, result: str = "committed") -> None:
    claim_id = uuid4().hex
    names.claims.claim(claim_id, "eu", owner, names=[name])
    names.claims.settle("eu", **{result: [claim_id]})


def have_and_release(names: NameStore, owner: str, name: str = NAME, **options: Any) -> None:
    assert names.register(name, owner, **options)
    names.release(name, owner)


def owners(names: NameStore, name: str = NAME) -> list[str]:
    return [holding.owner for holding in names.history(name).holdings]


@pytest.mark.parametrize("is_held", (False, True))
def test_rollbacks_and_reservations_go_with_the_person(names: NameStore, is_held: bool) -> None:
    sign_up(names, "34", result="rolled_back")
    have_and_release(names, "", ttl=600, request_id="reserved")
    names.register(NAME, "36", ttl=0.001)
    while not names.register(NAME, "37"):
        time.sleep(0.01)
    if not is_held:
        names.release(NAME, "37")
        sign_up(names, "38", result="rolled_back")

    result = names.erase("37")

    assert (result.complete, result.erased_holdings) == (True, 3 if is_held else 5)
    assert "petra" not in repr(events(names))
    assert not owners(names)
    with pytest.raises(RequestIdReused):
        names.register(NAME, "", ttl=600, request_id="reserved")


def test_a_former_name_counts_although_its_end_shares_a_chunk_with_another_rollback(
    names: NameStore,
) -> None:
    sign_up(names, "35", result="rolled_back")
    sign_up(names, "37")
    claims = [RequestedClaim("try", "36", ["user:petra"]), RequestedClaim("end", "37", [], NAME)]
    names.claims.claim_all("eu", claims)
    names.claims.settle("eu", rolled_back=["try"], committed=["end"])
    names.register("user:petra", "37")
    assert names.erase("37")
    assert "petra" not in repr(events(names))


def test_format_1_erases_a_rollback_too(names: NameStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Node, "format", 1)
    sign_up(names, "36", result="rolled_back")
    have_and_release(names, "37")
    assert names.erase("37")
    assert "petra" not in repr(events(names))


def test_a_reservation_that_was_renamed_and_handed_over_leaves_the_name_in_no_key(
    names: NameStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The redirect from the first choice contains the name, too."""
    names.put_namespace("email", Policy(profile="exact", redirect_after_rename=True))
    names.register("email:typo@example.org", "session-9", ttl=600)
    names.rename("email:typo@example.org", NAME, "session-9")
    names.update(NAME, "session-9", new_owner="37")
    names.confirm(NAME, "37")
    stored: list[bytes] = []
    search = erasure.search

    def search_and_read(view: Any, *arguments: Any) -> Iterator[object]:
        stored[:] = [key + value for key, value in view.scan(b"", b"")]
        return search(view, *arguments)

    monkeypatch.setattr(erasure, "search", search_and_read)
    assert names.erase("37")
    assert not [row for row in stored if b"petra" in row]
    assert owners(names, "email:typo@example.org") == ["session-9"]


def test_a_stranger_with_the_id_of_the_rollback_keeps_its_names_and_their_past(
    names: NameStore,
) -> None:
    """SQLite uses such an id again. Here, the events of both names even share their chunks."""
    claims = [RequestedClaim("petra", "36", [NAME]), RequestedClaim("bob", "36", [OTHER_NAME])]
    names.claims.claim_all("eu", claims)
    names.claims.settle("eu", rolled_back=["petra"], committed=["bob"])
    have_and_release(names, "36", "email:old@example.org")
    before = [event for event in events(names) if "petra" not in repr(event)]
    have_and_release(names, "37")

    assert names.erase("37")

    assert not owners(names)
    assert owners(names, "email:old@example.org") == owners(names, OTHER_NAME) == ["36"]
    assert [event for event in events(names) if "example.org" in repr(event)] == before


def test_real_holders_kept_owners_and_living_reservations_keep_their_past(names: NameStore) -> None:
    sign_up(names, "earlier", result="rolled_back")
    have_and_release(names, "earlier")
    names.register(NAME, "session", ttl=600)
    names.update(NAME, "session", new_owner="heir")
    names.confirm(NAME, "heir")
    names.release(NAME, "heir")
    sign_up(names, "kept", result="rolled_back")
    have_and_release(names, "37")
    sign_up(names, "later", result="rolled_back")
    names.register(NAME, "later", ttl=600)

    assert names.erase("37", keep=["kept"])

    assert owners(names) == ["earlier", "earlier", "session", "heir", "kept", "later", "later"]


def test_a_strangers_open_claim_can_still_be_retried(names: NameStore) -> None:
    have_and_release(names, "37")
    sign_up(names, "bob", result="rolled_back")
    sign_up(names, "cy")
    names.claims.claim("deletion", "eu", "cy", old_name=NAME)
    first = names.claims.claim("second-try", "eu", "bob", names=[NAME], follows=["deletion"])

    assert names.erase("37")

    retry = names.claims.claim("second-try", "eu", "bob", names=[NAME], follows=["deletion"])
    assert retry == first


def test_a_hold_back_stays_for_the_owner_whose_reservation_has_interrupted_it(
    names: NameStore,
) -> None:
    names.put_namespace("email", Policy(profile="exact", hold_back=HoldBack.fixed(600)))
    have_and_release(names, "37")
    have_and_release(names, "bob", ttl=600, override=True)
    assert names.erase("37")
    assert not owners(names)
    assert not names.check(NAME, "stranger")
    assert names.check(NAME, "bob")


def test_a_refused_erasure_changes_nothing(names: NameStore) -> None:
    sign_up(names, "36", result="rolled_back")
    sign_up(names, "37")
    with pytest.raises(BelongsToRow):
        names.erase("37")
    assert owners(names) == ["36", "37"]


@pytest.mark.full
@pytest.mark.parametrize("is_held", (False, True))
def test_an_erasure_can_be_repeated_after_each_step(
    names: NameStore, monkeypatch: pytest.MonkeyPatch, is_held: bool
) -> None:
    search = erasure.search
    steps_left = 0

    def interrupted(*arguments: Any) -> Iterator[Any]:
        nonlocal steps_left
        if not steps_left:
            raise InvalidRequest("interrupted")  # unlike after a real failure, no client retries
        found = list(islice(filter(None, search(*arguments)), steps_left))
        steps_left -= len(found)
        yield from found

    for steps in count(1):
        name, owner = f"email:petra-{steps}@example.org", f"second-{steps}"
        have_and_release(names, f"first-{steps}", name, ttl=600)
        names.register(name, owner)
        if not is_held:
            names.release(name, owner)
        steps_left = steps
        with monkeypatch.context() as patched, suppress(InvalidRequest):
            patched.setattr(erasure, "search", interrupted)
            names.erase(owner)

        assert names.erase(owner)
        assert "petra" not in repr(events(names))
        assert not owners(names, name)
        if steps_left:
            break
    assert steps > 5
