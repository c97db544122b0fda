"""A row takes the reservation that staff have made for it, while the word stays reserved."""

from dataclasses import replace
from uuid import uuid4

import pytest

from namestore import Refusal
from namestore.errors import ClaimNotGranted
from namestore.policy import PRESETS
from namestore.testing import MemoryStore

ACME = "user:acme"


@pytest.fixture
def names(namestore: MemoryStore) -> MemoryStore:
    namestore.put_namespace("user", PRESETS["username"])
    return namestore


def reserve_words(names: MemoryStore, *words: str) -> None:
    names.put_namespace("user", replace(PRESETS["username"], reserved=words))


def refusal_of_claim(names: MemoryStore, owner: str, name: str = ACME) -> Refusal | None:
    try:
        names.claims.claim(uuid4().hex, "eu", owner, names=[name])
    except ClaimNotGranted as error:
        return error.result.refusal
    return None


def test_only_the_owner_of_the_reservation_passes_the_word(names: MemoryStore) -> None:
    reserve_words(names, "acme")
    names.register(ACME, "company", override=True, ttl=600)
    assert names.check(ACME, "squatter").refusal is Refusal.RESERVED_WORD
    assert refusal_of_claim(names, "squatter") is Refusal.RESERVED_WORD

    assert names.check(ACME, "company").refusal is Refusal.TAKEN
    names.claims.claim("1", "eu", "company", names=["user:Acme"])
    names.claims.settle("eu", committed=["1"])
    record = names.lookup(ACME)
    assert (record.display_name, record.database, record.expire_time) == ("user:Acme", "eu", None)
    assert names.check(ACME, "company").refusal is Refusal.RESERVED_WORD


def test_a_caller_without_a_row_confirms_the_reservation(names: MemoryStore) -> None:
    reserve_words(names, "acme")
    names.register(ACME, "company", override=True, ttl=600)
    assert names.confirm(ACME, "company").expire_time is None


def test_an_ordinary_reservation_from_before_does_not_pass_the_word(names: MemoryStore) -> None:
    names.register(ACME, "squatter", ttl=600)
    reserve_words(names, "acme")
    assert refusal_of_claim(names, "squatter") is Refusal.RESERVED_WORD


def test_the_exception_does_not_pass_to_a_new_owner_of_the_reservation(names: MemoryStore) -> None:
    reserve_words(names, "acme")
    names.register(ACME, "company", override=True, ttl=600)
    names.update(ACME, "company", new_owner="squatter")
    assert refusal_of_claim(names, "squatter") is Refusal.RESERVED_WORD


def test_the_word_keeps_everyone_out_after_the_reservation(
    names: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    reserve_words(names, "acme")
    end = names.register(ACME, "company", override=True, ttl=600).record.expire_time
    monkeypatch.setattr("namestore.testing._now_ms", lambda: round(1000 * end.timestamp()) + 1000)
    for owner in ("company", "squatter"):
        assert refusal_of_claim(names, owner) is Refusal.RESERVED_WORD


def test_a_spelling_must_not_imitate_another_reserved_word(names: MemoryStore) -> None:
    reserve_words(names, "log")
    names.register("user:iog", "company", override=True, ttl=600)
    assert names.check("user:Iog", "company").refusal is Refusal.RESERVED_WORD
    assert refusal_of_claim(names, "company", "user:Iog") is Refusal.RESERVED_WORD


def test_a_row_can_try_again_after_a_rollback(names: MemoryStore) -> None:
    reserve_words(names, "acme")
    names.register(ACME, "company", override=True, ttl=600)
    names.claims.claim("1", "eu", "company", names=["user:acme-inc"])
    names.claims.settle("eu", committed=["1"])
    rename = {"names": [ACME], "old_name": "user:acme-inc"}
    names.claims.claim("2", "eu", "company", **rename)
    with pytest.raises(ClaimNotGranted) as refused:
        names.claims.claim("3", "eu", "company", **rename)
    assert refused.value.result.refusal is Refusal.TAKEN, (
        "which makes an application settle claim 2"
    )

    names.claims.settle("eu", rolled_back=["2"])
    assert names.claims.claim("4", "eu", "company", **rename).name == ACME


@pytest.mark.parametrize("is_settled", (False, True))
def test_a_row_cannot_return_to_the_word_after_leaving_it(
    names: MemoryStore, is_settled: bool
) -> None:
    reserve_words(names, "acme")
    names.register(ACME, "company", override=True, ttl=600)
    names.claims.claim("1", "eu", "company", names=[ACME])
    if is_settled:
        names.claims.settle("eu", committed=["1"])
    names.claims.claim("2", "eu", "company", names=["user:other"], old_name=ACME)
    names.claims.settle("eu", committed=["2"])
    with pytest.raises(ClaimNotGranted) as refused:
        names.claims.claim("3", "eu", "company", names=[ACME], old_name="user:other")
    assert refused.value.result.refusal is Refusal.RESERVED_WORD
