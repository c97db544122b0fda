"""A row that had a name may take it back in spite of the policy. No other row has that right."""

import pytest
from msgspec.structs import replace

from namestore.policy import HoldBack, Policy
from namestore.server.core.commands import (
    Candidate,
    Claim,
    IndexNames,
    Judgement,
    Rename,
    RequestedName,
    register,
)
from tests.support.lives import Life

POLICY = Policy(profile="exact", look_alikes=True, hold_back=HoldBack.fixed(3600))
# The judgements of a name that the policy refuses as a new name.
FORBIDDEN = (Judgement(version=1, is_refused=True),)


@pytest.mark.parametrize("kind", ("register", "rename", "claim"))
@pytest.mark.parametrize(("seconds", "owner"), ((3599, "ann"), (3600, None)))
def test_a_forbidden_name_returns_to_its_owner_only_while_it_is_held_back(
    kind: str, seconds: int, owner: str | None
) -> None:
    """The hold-back can end after the node has let the name pass."""
    life = Life(POLICY)
    life.take("user:al")
    life.rename("user:al", "user:ann")
    commands = {
        "register": register([replace(life.wanted("user:al"), judgements=FORBIDDEN)]),
        "rename": Rename(**life.spelled("user:ann"), to_name="user:al", judgements=FORBIDDEN),
        "claim": Claim("1", "eu", "ann", (Candidate("user:al", "", FORBIDDEN),), policy_version=1),
    }
    life.pass_seconds(seconds)
    life.decide(commands[kind])
    assert life.owner_of("user:al") == owner


@pytest.mark.parametrize("has_next_holder", (False, True))
def test_a_row_cannot_keep_a_forbidden_name_that_it_has_lost_since_the_check(
    has_next_holder: bool,
) -> None:
    life = Life(Policy(profile="exact"))
    life.take("user:admin")
    kept = Candidate("user:admin", judgements=life.judged("user:admin"), must_be_held=True)
    life.let_go("user:admin")
    if has_next_holder:
        life.take("user:admin", "bob")
        life.claim("deletion", owner="bob", old_name="user:admin")
    claim = Claim("1", "eu", "ann", (kept,), "user:admin", follows=("deletion",), policy_version=1)
    assert life.decide(claim).verdict.name == "POLICY_CHANGED"


@pytest.mark.parametrize(
    ("database", "written", "owner"),
    (("eu", "user:Al", "ann"), ("us", "user:Al", None), ("eu", "user:AL", None)),
)
def test_a_claim_that_rolls_back_does_not_make_its_row_the_last_holder(
    database: str, written: str, owner: str | None
) -> None:
    life = Life(POLICY)
    life.adopt("user:al", database="eu", written="user:Al")
    life.let_go("user:al")
    life.claim("exception", "user:al", database="us", written="user:AL", override=True)
    life.roll_back("exception", database="us")
    candidate = Candidate("user:al", written, FORBIDDEN)
    life.decide(Claim("return", database, "ann", (candidate,), policy_version=1))
    assert life.owner_of("user:al") == owner


@pytest.mark.parametrize(("database", "owner"), (("eu", "ann"), ("us", None)))
def test_a_new_canonical_form_has_the_same_last_holder(database: str, owner: str | None) -> None:
    life = Life(POLICY)
    life.adopt("user:Al", database="eu")
    life.let_go("user:Al")
    life.put(Policy(profile="username", length_min=3))
    version = life.registry.meta.revision
    life.decide(IndexNames((), "user", version, held_back=(("user:Al", "user:al", ()),)))
    candidate = Candidate("user:al", "user:Al", (Judgement(version, is_refused=True),))
    life.decide(Claim("return", database, "ann", (candidate,), policy_version=version))
    assert life.owner_of("user:al") == owner


@pytest.mark.parametrize("is_deletion_settled", (False, True))
def test_the_next_owner_of_an_adopted_name_cannot_return_beside_a_look_alike(
    is_deletion_settled: bool,
) -> None:
    """Ann's row could, because it is older than the policy. Staff give her name to Bob."""
    life = Life(POLICY)
    life.adopt("user:lo")
    life.claim("deletion", old_name="user:lo")
    if is_deletion_settled:
        life.commit("deletion")
    life.claim("exception", "user:lo", "bob", follows=("deletion",), override=True)
    life.commit("exception")
    if not is_deletion_settled:
        life.commit("deletion")

    life.rename("user:lo", "user:10", "bob")
    life.update("user:10", "bob", new_owner="eve")
    assert life.claim("return", "user:lo", "bob") == "CONFUSABLE"


# -- rows that a failover of their database brings back -------------------------------------------


def bring_back(life: Life, owner: str, database: str = "eu") -> str:
    """Reports a row with user:a, without the right `override`. Returns the verdict."""
    row = RequestedName(
        "user:a",
        life.request_id(),
        owner,
        database=database,
        adopted=True,
        identity=f"{database}/1",
    )
    return life.decide(register([row])).verdict.name


@pytest.mark.parametrize("kind", ("release", "rename", "claim"))
@pytest.mark.parametrize("owner", ("holder", "sharer"))
@pytest.mark.parametrize(("by_staff", "verdict"), ((False, "SHARED"), (True, "TAKEN")))
def test_a_row_gets_its_former_name_back_unless_staff_took_it_away(
    kind: str, owner: str, by_staff: bool, verdict: str
) -> None:
    life = Life()
    life.adopt("user:a", "holder")
    life.let_go("user:a", "holder")  # so the registry has a note of this row to forget
    life.adopt("user:a", "holder")
    life.adopt("user:a", "sharer")
    if kind == "release":
        life.let_go("user:a", owner, skip_hold_back=by_staff)
    elif kind == "rename":
        life.rename("user:a", "user:b", owner, skip_hold_back=by_staff)
    else:
        life.claim("deletion", owner=owner, old_name="user:a", skip_hold_back=by_staff)
        life.commit("deletion")
    assert bring_back(life, owner) == verdict


def test_deleting_a_copy_of_a_row_gives_its_database_no_right_to_the_name() -> None:
    life = Life()
    life.adopt("user:a", database="eu")
    life.claim("original", old_name="user:a", database="eu")
    life.claim("copy", old_name="user:a", database="us")
    life.commit("original", database="eu")
    life.commit("copy", database="us")
    life.take("user:a", "bob")
    assert bring_back(life, "ann", "us") == "TAKEN"
