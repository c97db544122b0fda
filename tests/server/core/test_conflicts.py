"""No exception gives a name a second owner, under another spelling or as a look-alike."""

import pytest
from msgspec.structs import replace

from namestore.policy import HoldBack, KeyKind, Policy
from namestore.server.core.commands import Judgement, Mode, RequestedName, register
from tests.support.lives import Life


@pytest.fixture
def life() -> Life:
    return Life(Policy(profile="exact", look_alikes=True, hold_back=HoldBack.fixed(3600)))


def verdict(life: Life, request: RequestedName, **fields: bool) -> str:
    return life.decide(register([replace(request, **fields)])).verdict.name


def in_any_case(life: Life, name: str, owner: str) -> RequestedName:
    """Returns a request for which user:Alice, from before a policy, is the same as user:alice."""
    request = life.wanted(name, owner)
    (judgement,) = request.judgements
    form = (int(KeyKind.FORM), name.partition(":")[2].lower())
    return replace(request, judgements=(Judgement(judgement.version, (form,)),))


def test_staff_cannot_grant_a_name_that_is_held_in_another_form(life: Life) -> None:
    assert verdict(life, in_any_case(life, "user:Alice", "ann")) == "GRANTED"
    assert verdict(life, in_any_case(life, "user:alice", "bob"), override=True) == "CONFUSABLE"


def test_an_adopted_row_cannot_take_back_a_name_that_is_held_in_another_form(life: Life) -> None:
    """It could if that were only a look-alike."""
    assert verdict(life, in_any_case(life, "user:alice", "ann"), adopted=True) == "GRANTED"
    life.let_go("user:alice", "ann")
    assert verdict(life, in_any_case(life, "user:Alice", "bob"), override=True) == "GRANTED"
    assert verdict(life, in_any_case(life, "user:alice", "ann")) == "CONFUSABLE"


def test_two_forms_of_a_name_in_one_request_are_refused(life: Life) -> None:
    """Neither is stored yet when the other is checked."""
    requests = [in_any_case(life, "user:Alice", "ann"), in_any_case(life, "user:alice", "bob")]
    life.registry.decide(register(requests, Mode.ALL_OR_NOTHING))
    assert life.registry.names() == set()


def test_an_exception_does_not_let_its_owner_take_further_look_alikes(life: Life) -> None:
    """The search for look-alikes meets Bob's own name before it meets Ann's older one."""
    life.take("user:lo", "ann")
    assert verdict(life, life.wanted("user:1o", "bob"), override=True) == "GRANTED"
    assert life.rename("user:1o", "user:10", "bob") == "CONFUSABLE"
