"""What a registration would be answered and what a policy would refuse, while nothing changes."""

from __future__ import annotations

import pytest

from namestore.config import dev_config
from namestore.core.commands import PutNamespace
from namestore.core.policy import HoldBack, Policy, Profile
from namestore.core.values import encode_policy
from namestore.errors import InvalidRequest, PermissionDenied
from namestore.server.access.rights import Caller, GuardedNode, Rights
from namestore.server.service.node import Node
from namestore.server.service.preview import PolicyTrial
from namestore.v1 import namespaces_pb2
from namestore.v1 import registry_pb2 as pb
from tests.support.replica import FakeReplica

POLICY = Policy(
    profile=Profile.USERNAME,
    length_min=3,
    look_alikes=True,
    reserved=("root",),
    hold_back=HoldBack.fixed(3600),
)


@pytest.fixture
async def node(replica: FakeReplica) -> Node:
    """With one name held and one given back, under a policy."""
    replica.registry.decide(PutNamespace(b"p", "user", encode_policy(POLICY), 0))
    clock_ms = replica.registry.clock_ms
    node = Node(replica, dev_config("unused"), "dev", wall_clock=lambda: clock_ms / 1000)
    for name in ("user:paypal", "user:gone"):
        assert (await node.register(pb.RegisterRequest(name=name, owner="ann"), 5.0)).registered
    await node.release(pb.ReleaseRequest(name="user:gone", owner="ann"), 5.0)
    return node


@pytest.mark.parametrize(
    ("name", "owner", "refusal"),
    (
        ("user:PayPal", "", pb.TAKEN),
        ("user:paypa1", "", pb.CONFUSABLE),
        ("user:gone", "", pb.HELD_BACK),
        ("user:gone", "ann", pb.REFUSAL_UNSPECIFIED),
        ("user:Root", "", pb.RESERVED_WORD),
        ("user:a b c", "", pb.INVALID_BY_POLICY),
        ("user:Zoé", "", pb.REFUSAL_UNSPECIFIED),
        ("post:a b c", "", pb.REFUSAL_UNSPECIFIED),
    ),
)
async def test_a_preview_matches_the_registration(
    node: Node, replica: FakeReplica, name: str, owner: str, refusal: pb.Refusal.ValueType
) -> None:
    request = pb.RegisterRequest(name=name, owner=owner)
    proposed = len(replica.calls.proposals)
    preview = await node.preview_register(request, 5.0)
    assert len(replica.calls.proposals) == proposed
    answer = await node.register(request, 5.0)
    assert preview.refusal == refusal
    for field in ("registered", "refusal", "until", "in_way", "message", "policy_reason"):
        assert getattr(preview, field) == getattr(answer, field), field
    assert (preview.record.name, preview.record.display_name) == (
        answer.record.name,
        answer.record.display_name,
    )


async def test_a_preview_without_an_owner_assumes_a_new_one(
    node: Node, replica: FakeReplica
) -> None:
    policy = Policy(names_per_owner_max=1, hold_back=HoldBack.fixed(3600))
    replica.registry.decide(PutNamespace(b"q", "post", encode_policy(policy), 0))
    assert (await node.register(pb.RegisterRequest(name="post:gone"), 5.0)).registered
    await node.release(pb.ReleaseRequest(name="post:gone"), 5.0)
    assert (await node.register(pb.RegisterRequest(name="post:held"), 5.0)).registered
    for name, refusal in (("post:free", pb.REFUSAL_UNSPECIFIED), ("post:gone", pb.HELD_BACK)):
        preview = await node.preview_register(pb.RegisterRequest(name=name), 5.0)
        assert preview.refusal == refusal


async def test_a_preview_needs_a_right_and_hides_holders(node: Node) -> None:
    def guarded(*rights: str) -> GuardedNode:
        return GuardedNode(node, Caller("page", Rights(rights)))

    request = pb.RegisterRequest(name="user:paypa1")
    assert (await guarded("read").preview_register(request, 5.0)).record.owner == "ann"
    assert not (await guarded("check").preview_register(request, 5.0)).record.owner
    for rights in ("list", "check:post:"):
        with pytest.raises(PermissionDenied):
            await guarded(rights).preview_register(request, 5.0)


async def test_a_policy_is_tried_on_labels(node: Node) -> None:
    policy = namespaces_pb2.Policy(profile=namespaces_pb2.Policy.SLUG, look_alikes=True)
    space = namespaces_pb2.Namespace(name="post", policy=policy)
    findings = await node.preview_policy(PolicyTrial(space, ("hello", "he11o", "a b", "x")), 5.0)
    assert [(each.conflict, each.name, each.other) for each in findings] == [
        ("LOOK_ALIKE", "he11o", "hello"),
        ("INVALID", "a b", ""),
    ]
    with pytest.raises(InvalidRequest):
        await node.preview_policy(PolicyTrial(space, ["a"] * 1001), 5.0)
