"""Deciding many names at once is the same as deciding each."""

from copy import deepcopy
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from namestore.policy import HoldBack, Policy, Profile, policy_from
from namestore.server.core.batch import Batch
from namestore.server.core.commands import (
    PERMANENT,
    Judgement,
    Mode,
    PutNamespace,
    Register,
    Release,
    RequestedName,
    register,
    requested_names,
)
from namestore.server.core.keys import namespace_of
from namestore.server.core.queries import namespace_state
from namestore.server.core.values import decode_policy, encode_policy
from namestore.server.policy.judge import Judge
from namestore.server.service import policy_check
from tests.support.registry_driver import RegistryDriver
from tests.system.properties.asking import keys_of
from tests.system.properties.strategies import POLICIES

# Enough names that most are free, and few enough that some are taken or look alike.
_NAMES = [
    f"{namespace}:{local_part}{number}"
    for namespace in ("user", "post", "plain")
    for local_part in ("lo", "l0", "l-o")
    for number in "123456"
]
_ROOMY = Policy(
    profile="exact",
    look_alikes=True,
    names_max=9,
    names_per_owner_max=4,
    hold_back=HoldBack.fixed(90),
)
_policies = st.sampled_from((None, _ROOMY, *POLICIES))
_wanted = st.builds(
    RequestedName,
    name=st.sampled_from(_NAMES),
    request_id=st.integers(0, 200).map(b"r%d".__mod__),
    owner=st.sampled_from(("ann", "bob", "cy")),
    payload=st.sampled_from((b"", b"p")),
    written=st.sampled_from(("", "user:Other")),
    ttl_ms=st.sampled_from((PERMANENT, PERMANENT, 0, 1000)),
    judgements=st.just(()),
    by=st.sampled_from(("", "page")),
    override=st.sampled_from((False, False, True)),
)


def _judged(registry: RegistryDriver, wanted: RequestedName) -> RequestedName:
    space = namespace_state(registry.view(), namespace_of(wanted.name))
    policies = (space.version, space.policy), (space.pending_version, space.pending)
    judgements = [
        Judgement(version, keys_of(decode_policy(policy), wanted.name))
        for version, policy in policies
        if version
    ]
    return replace(wanted, judgements=tuple(judgements))


def _set_policy(registry: RegistryDriver, namespace: str, policy: Policy | None) -> None:
    if policy is not None:
        version = namespace_state(registry.view(), namespace).version
        request_id = b"p%d" % registry.meta.applied_index
        registry.decide(PutNamespace(request_id, namespace, encode_policy(policy), version))


@pytest.mark.full
@given(st.data())
def test_granting_many_names_stores_the_same_bytes_as_granting_each(data: st.DataObject) -> None:
    """With hold-backs, expired reservations, limits, retries, and pending or outdated policies."""
    registry = RegistryDriver()
    for namespace in ("user", "post"):
        _set_policy(registry, namespace, data.draw(_policies))
    sent: list[Register] = []
    for _ in range(4):
        mode = data.draw(st.sampled_from((Mode.INDEPENDENT, Mode.INDEPENDENT, Mode.ALL_OR_NOTHING)))
        distinct: Any = (lambda each: each.name) if mode is Mode.ALL_OR_NOTHING else None
        many = data.draw(st.lists(_wanted, min_size=1, max_size=12, unique_by=distinct))
        sent.append(register([_judged(registry, wanted) for wanted in many], mode))
        for command in (sent[-1], data.draw(st.sampled_from(sent))):
            one_by_one = deepcopy(registry)
            with patch.object(Batch, "grant", return_value=[]):
                expected = one_by_one.decide(command)
            assert registry.decide(command) == expected
            assert registry.state.content == one_by_one.state.content
        for record in filter(None, map(registry.record, sorted(registry.names())[::3])):
            version = namespace_state(registry.view(), namespace_of(record.name)).version
            request_id = b"g%d" % registry.meta.applied_index
            registry.decide(Release(request_id, record.name, record.owner, policy_version=version))
        registry.clock_ms += data.draw(st.sampled_from((0, 2000, 100_000)))
        _set_policy(registry, "user", data.draw(st.one_of(st.none(), _policies)))


_JUDGES = [
    Judge(policy)
    for policy in (
        policy_from({"preset": "username", "reserved": ["a*", "*l"]}),
        policy_from({"preset": "slug", "scoped": True, "look_alikes": True}),
        Policy(Profile.SLUG, squeeze=True, exclusion_group="login"),
        Policy(Profile.EMAIL, look_alikes=True),
    )
]
_local_parts = st.one_of(
    st.text("aAIl1O0m-_.@/ \u00e9\u0430\u738b", min_size=1, max_size=8),
    st.sampled_from(("Admin", "paypa1", "Ann@example.org", "index.html")),
)


@given(
    names=st.lists(st.tuples(st.sampled_from(("user", "post", "plain")), _local_parts), min_size=1),
    judges=st.lists(st.sampled_from(_JUDGES), min_size=3, max_size=3),
)
def test_judging_many_local_parts_equals_judging_each(
    names: list[tuple[str, str]], judges: list[Judge]
) -> None:
    """In namespaces with a policy, with a pending one as well, and with none."""
    book = {
        "user": policy_check.Rules(1, judges[0], 0, None),
        "post": policy_check.Rules(2, judges[1], 3, judges[2]),
    }
    many = [RequestedName(":".join(name), b"r", "ann") for name in names]
    checked, refused = policy_check.check(book, register(many), 9)
    assert isinstance(checked, Register)
    for place, (wanted, row) in enumerate(zip(many, requested_names(checked), strict=True)):
        alone, refusal = policy_check.check(book, register([wanted]), 9)
        assert isinstance(alone, Register)
        assert (row, refused.get(place)) == (next(requested_names(alone)), refusal.get(0))
