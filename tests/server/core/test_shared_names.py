"""The rows of several owners had one name before the registry. Each gives it up by itself."""

import pytest

from namestore.policy import HoldBack, Policy
from namestore.server.core.commands import Update
from tests.support.lives import Life

POLICY = Policy(
    profile="exact",
    look_alikes=True,
    hold_back=HoldBack.fixed(3600),
    redirect_after_rename=True,
    names_per_owner_max=1,
)


@pytest.fixture
def life() -> Life:
    """Ann holds user:lo, and Bob shares it."""
    life = Life(POLICY)
    life.adopt("user:lo", "ann")
    assert life.adopt("user:lo", "bob") == "SHARED"
    return life


def owners(life: Life, name: str) -> list[str]:
    return [row.owner for row in life.record(name).rows]


@pytest.mark.parametrize("is_claimed", (False, True))
@pytest.mark.parametrize(("leaving", "staying"), (("ann", "bob"), ("bob", "ann")))
def test_a_rename_leaves_the_name_and_the_payload_of_the_other_owner(
    life: Life, leaving: str, staying: str, is_claimed: bool
) -> None:
    life.decide(Update(**life.spelled("user:lo"), payload=b"of ann"))
    if is_claimed:
        life.claim("rename", "user:new", leaving, old_name="user:lo")
        life.commit("rename")
    else:
        life.rename("user:lo", "user:new", leaving)
    assert (owners(life, "user:lo"), owners(life, "user:new")) == ([staying], [leaving])
    records = life.record("user:lo"), life.record("user:new")
    assert {record.owner: record.payload for record in records} == {"ann": b"of ann", "bob": b""}


def test_a_row_cannot_be_renamed_to_a_look_alike_of_the_name_that_it_shares(life: Life) -> None:
    assert life.rename("user:lo", "user:10") == "CONFUSABLE"
    assert life.claim("rename", "user:10", old_name="user:lo") == "CONFUSABLE"


def test_only_the_holder_can_hand_a_shared_name_over(life: Life) -> None:
    assert life.update("user:lo", "bob", new_owner="eve") == "NOT_OWNER"


def test_a_name_that_passes_on_counts_against_the_limit_of_its_next_holder(life: Life) -> None:
    life.let_go("user:lo")
    assert life.take("user:other", "bob") == "OWNER_LIMIT"


def test_a_new_spelling_leaves_the_other_row_its_spelling_and_its_look_alikes() -> None:
    """Ian looks like lan. Its other spelling, ian, does not."""
    life = Life(POLICY)
    life.adopt("user:ian", "ann", written="user:Ian")
    life.adopt("user:ian", "bob", written="user:Ian")
    assert life.rename("user:ian", "user:ian") == "RENAMED"
    assert [row.written for row in life.record("user:ian").rows] == ["", "user:Ian"]
    assert life.take("user:lan", "eve") == "CONFUSABLE"


def test_a_row_that_has_given_a_shared_name_up_cannot_share_it_again(life: Life) -> None:
    life.claim("deletion", old_name="user:lo")
    assert life.claim("return", "user:lo", old_name="user:lo", follows=("deletion",)) == "TAKEN"


def test_a_shared_name_is_held_back_for_the_row_that_gave_it_up_last(life: Life) -> None:
    life.claim("first", owner="ann", old_name="user:lo")
    life.claim("last", owner="bob", old_name="user:lo")
    life.commit("last", "first")
    assert (life.take("user:lo", "ann"), life.take("user:lo", "bob")) == ("HELD_BACK", "GRANTED")
