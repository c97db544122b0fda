"""What a registration would be answered and what a policy would refuse, while nothing changes."""

from typing import Any

import pytest

from namestore.errors import InvalidRequest
from namestore.policy import HoldBack, Policy, Profile
from namestore.server.access.guard import GuardedNode
from namestore.server.access.rights import Caller, Rights
from namestore.server.config import dev_config
from namestore.server.core.commands import PutNamespace
from namestore.server.core.values import encode_policy
from namestore.server.service.node import Node
from namestore.server.service.preview import PolicyTrial
from namestore.v1 import namespaces_pb2, records_pb2
from namestore.v1 import registry_pb2 as pb
from tests.support.fake_engine import FakeEngine
from tests.support.lives import Life
from tests.support.registry_driver import register
from tests.support.trusting_node import TrustingNode

POLICY = Policy(
    profile=Profile.USERNAME,
    length_min=3,
    look_alikes=True,
    reserved=("root",),
    hold_back=HoldBack.fixed(3600),
)


@pytest.fixture
async def node(fake: FakeEngine) -> Node:
    """With one name held and one given back, under a policy."""
    fake.registry.decide(PutNamespace(b"p", "user", encode_policy(POLICY), 0))
    node = TrustingNode(fake, dev_config("unused"), "dev")
    for name in ("user:paypal", "user:gone"):
        assert (await node.register(pb.RegisterRequest(name=name, owner="ann"), 5.0)).registered
    await node.release(pb.ReleaseRequest(name="user:gone", owner="ann"), 5.0)
    return node


@pytest.mark.parametrize(
    ("name", "owner", "refusal"),
    (
        ("user:PayPal", "", records_pb2.TAKEN),
        ("user:paypa1", "", records_pb2.CONFUSABLE),
        ("user:gone", "", records_pb2.HELD_BACK),
        ("user:gone", "ann", records_pb2.REFUSAL_UNSPECIFIED),
        ("user:Root", "", records_pb2.RESERVED_WORD),
        ("user:a b c", "", records_pb2.INVALID_BY_POLICY),
        ("user:Zoé", "", records_pb2.REFUSAL_UNSPECIFIED),
        ("post:a b c", "", records_pb2.REFUSAL_UNSPECIFIED),
    ),
)
async def test_a_check_matches_the_registration(
    node: Node, fake: FakeEngine, name: str, owner: str, refusal: records_pb2.Refusal.ValueType
) -> None:
    proposed = len(fake.calls.proposals)
    check = await checked(node, name, owner)
    assert len(fake.calls.proposals) == proposed
    answer = await node.register(pb.RegisterRequest(name=name, owner=owner), 5.0)
    assert (check.refusal, check.available) == (refusal, answer.registered)
    for field in ("refusal", "until", "message", "policy_reason", "policy_details"):
        assert getattr(check, field) == getattr(answer, field), field
    if check.available:
        assert (check.name, check.conflicts_with) == (answer.record.name, "")
    else:
        assert check.conflicts_with == (answer.conflicts_with or answer.record.name)


async def checked(node: Any, name: str, owner: str = "") -> pb.CheckResponse.Result:
    response: pb.CheckResponse = await node.check(pb.CheckRequest(names=[name], owner=owner), 5.0)
    return response.results[0]


async def test_each_name_of_a_check_gets_the_answer_that_it_gets_alone(
    node: Node, fake: FakeEngine
) -> None:
    """The check of post:old ends its expired reservation, which makes room in the namespace."""
    fake.registry.decide(register("old", "post:old", ttl_ms=1000))
    life = Life()
    life.registry = fake.registry
    life.put(Policy(profile="exact", names_max=1), "post")
    life.pass_seconds(2)
    names = ["post:old", "post:new", "no namespace", "user:Root", "user:", "user:Zoe\u0301"]
    names += ["user:PayPal", "user:paypa1", "user:gone", "user:free", "user:free"]
    together = await node.check(pb.CheckRequest(names=names), 5.0)
    assert list(together.results) == [await checked(node, name) for name in names]
    assert together.results[0].available
    assert together.results[1].refusal == records_pb2.NAMESPACE_FULL


async def test_a_check_without_an_owner_assumes_a_new_one(node: Node, fake: FakeEngine) -> None:
    policy = Policy(profile="exact", names_per_owner_max=1, hold_back=HoldBack.fixed(3600))
    fake.registry.decide(PutNamespace(b"q", "post", encode_policy(policy), 0))
    assert (await node.register(pb.RegisterRequest(name="post:gone"), 5.0)).registered
    await node.release(pb.ReleaseRequest(name="post:gone"), 5.0)
    assert (await node.register(pb.RegisterRequest(name="post:held"), 5.0)).registered
    assert (await checked(node, "post:free")).available
    assert (await checked(node, "post:gone")).refusal == records_pb2.HELD_BACK


async def test_a_check_hides_holders_and_names_outside_the_rights(
    node: Node, fake: FakeEngine
) -> None:
    for namespace in ("login", "mail"):
        policy = encode_policy(Policy(profile="exact", exclusion_group="all"))
        fake.registry.decide(PutNamespace(namespace.encode(), namespace, policy, 0))
    await node.register(pb.RegisterRequest(name="mail:a", owner="ann"), 5.0)
    for name in ("user:paypal", "user:paypa1", "user:gone", "login:a"):
        assert "ann" not in str(await checked(node, name))
    assert (await checked(node, "login:a")).conflicts_with == "mail:a"
    page = GuardedNode(node, Caller("page", Rights(["check:login:"])))
    check = await checked(page, "login:a")
    assert (check.refusal, check.conflicts_with) == (records_pb2.EXCLUDED, "")


async def test_a_policy_is_tried_on_local_parts(node: Node) -> None:
    policy = namespaces_pb2.Policy(profile=namespaces_pb2.Policy.SLUG, look_alikes=True)
    space = namespaces_pb2.Namespace(name="post", policy=policy)
    findings = await node.preview_policy(PolicyTrial(space, ("hello", "he11o", "a b", "x")), 5.0)
    assert [(each.conflict, each.name, each.other) for each in findings] == [
        ("LOOK_ALIKE", "he11o", "hello"),
        ("INVALID", "a b", ""),
    ]
    with pytest.raises(InvalidRequest):
        await node.preview_policy(PolicyTrial(space, ["a"] * 1001), 5.0)
