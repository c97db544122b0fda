"""A namespace gets a policy: judged against the names it has, carried out to the end."""

import asyncio
from collections.abc import Sequence
from typing import Any

import pytest

from namestore import errors
from namestore.server.core.commands import AbandonPolicy, decode_command
from namestore.server.core.queries import namespace_state
from namestore.server.core.values import Verdict
from namestore.server.rpc import write_requests
from namestore.server.service import policy_rollout
from namestore.server.service.node import Node
from namestore.server.service.policy_rollout import CONFLICTS_LISTED_MAX
from namestore.v1 import databases_pb2, records_pb2
from namestore.v1 import namespaces_pb2 as ns
from namestore.v1 import registry_pb2 as pb
from tests.server.conftest import Clock, node_with
from tests.support.fake_engine import FakeEngine
from tests.support.registry_driver import register

WAIT = 30.0
USERNAME = ns.Policy(profile=ns.Policy.USERNAME, look_alikes=True)
GROWS = "\ufdfa" * 170  # its look is too long to be indexed


def put(policy: ns.Policy = USERNAME, **fields: Any) -> ns.PutNamespaceRequest:
    return ns.PutNamespaceRequest(namespace=ns.Namespace(name="user", policy=policy), **fields)


def fill(fake: FakeEngine, local_parts: Sequence[str]) -> None:
    commands = [
        register(f"fill-{local_part}"[:20], f"user:{local_part}") for local_part in local_parts
    ]
    for start in range(0, len(commands), 500):
        fake.registry.apply(*commands[start : start + 500])


async def stands(node: Node) -> ns.Namespace:
    response = await node.get_namespace(ns.GetNamespaceRequest(name="user"), WAIT)
    return response.namespace


async def test_an_empty_namespace_has_its_policy_at_once(node: Node) -> None:
    assert await stands(node) == ns.Namespace(name="user")
    request = put(request_id=b"p")
    answer = await node.put_namespace(request, WAIT)
    assert (answer.accepted, answer.namespace.policy_version) == (True, 1)
    assert answer.namespace.policy.length_max == 512
    assert await stands(node) == answer.namespace
    listed = await node.list_namespaces(ns.ListNamespacesRequest(), WAIT)
    assert list(listed.namespaces) == [answer.namespace]
    assert await node.put_namespace(request, WAIT) == answer


async def test_an_accepted_policy_is_never_reported_as_not_applied(
    node: Node, fake: FakeEngine
) -> None:

    def lose_quorum() -> None:
        fake.switches.quorum = False

    fake.changed = lose_quorum
    with pytest.raises(errors.OutcomeUnknown):
        await node.put_namespace(put(request_id=b"p"), WAIT)
    assert namespace_state(fake.registry.view(), "user").version == 1
    fake.switches.quorum = True
    fake.changed = None
    assert (await node.put_namespace(put(request_id=b"p"), WAIT)).accepted


async def test_conflicting_names_refuse_the_policy(node: Node, fake: FakeEngine) -> None:
    fill(fake, ["paypal", "paypa1", "Big", "big", "Two words", "two Words"])
    answer = await node.put_namespace(put(), WAIT)
    assert not answer.accepted
    assert {(item.name, item.other, item.kind) for item in answer.conflicts} == {
        ("user:Big", "user:big", ns.PolicyConflict.EQUAL),
        ("user:two Words", "user:Two words", ns.PolicyConflict.EQUAL),
    }
    assert answer.conflict_count == 2
    assert fake.calls.proposals == []
    assert await stands(node) == ns.Namespace(name="user")


async def test_the_list_of_conflicts_is_bounded(node: Node, fake: FakeEngine) -> None:
    fill(fake, [f"{b}ig{n}" for b in "bB" for n in range(CONFLICTS_LISTED_MAX + 20)])
    answer = await node.put_namespace(put(), WAIT)
    assert len(answer.conflicts) == CONFLICTS_LISTED_MAX
    assert answer.conflict_count == CONFLICTS_LISTED_MAX + 20


async def test_words_reserved_later_take_no_name_away(node: Node, fake: FakeEngine) -> None:
    fill(fake, ["admin", "ann"])
    policy = ns.Policy(profile=ns.Policy.USERNAME, look_alikes=True, reserved=["admin"])
    answer = await node.put_namespace(put(policy), WAIT)
    assert (answer.accepted, answer.namespace.pending_version) == (True, 0)
    assert (await node.lookup(pb.LookupRequest(name="user:admin"), WAIT)).found
    alike = await node.register(pb.RegisterRequest(name="user:Admin"), WAIT)
    assert alike.refusal == records_pb2.RESERVED_WORD


async def test_a_policy_is_applied_to_every_name(node: Node, fake: FakeEngine) -> None:
    count = 2 * policy_rollout.STEP_NAMES_MAX + 7
    fill(fake, [f"n{number:04}l" for number in range(count)])
    answer = await node.put_namespace(put(), WAIT)
    assert (answer.accepted, answer.namespace.pending_version) == (True, 0)
    assert answer.namespace.policy_version == count + 1
    sizes = [
        len(command.names)
        for proposal in fake.calls.proposals
        for command in map(decode_command, proposal)
        if hasattr(command, "names")
    ]
    assert sum(sizes) == count
    assert max(sizes) <= policy_rollout.STEP_NAMES_MAX
    for local_part in ("n00001", f"n{count - 1:04}1"):
        refused = await node.register(pb.RegisterRequest(name=f"user:{local_part}"), WAIT)
        assert refused.refusal == records_pb2.CONFUSABLE


async def test_a_policy_that_only_changes_durations_reads_no_name(
    node: Node, fake: FakeEngine
) -> None:
    fill(fake, ["Big", "two words"])
    life = ns.Policy(profile=ns.Policy.EXACT, hold_back=ns.HoldBack(maximum_s=60, minimum_s=60))
    answer = await node.put_namespace(put(life), WAIT)
    assert (answer.accepted, answer.namespace.policy_version) == (True, 3)
    assert len(fake.calls.proposals) == 1


async def test_a_pending_policy_is_reported_as_pending(node: Node, fake: FakeEngine) -> None:
    """Repeating the request resumes it. Another policy must wait."""
    fill(fake, ["ann", "bea"])
    fake.after = lambda: fake.refuse_proposals("full")
    answer = await node.put_namespace(put(), WAIT)
    assert (answer.accepted, answer.namespace.policy_version) == (True, 0)
    assert answer.namespace.pending_version == 3
    assert answer.namespace.pending_policy.profile == ns.Policy.USERNAME
    fake.after = lambda: None
    fake.refuse_proposals("")
    with pytest.raises(errors.ChangeUnderWay):
        await node.put_namespace(put(ns.Policy(profile=ns.Policy.EXACT, squeeze=True)), WAIT)
    answer = await node.put_namespace(put(), WAIT)
    assert (answer.accepted, answer.namespace.policy_version) == (True, 3)
    assert answer.namespace.pending_version == 0


@pytest.mark.parametrize(
    ("old", "local_part", "names", "kind"),
    (
        (GROWS, "Bea", ("user:Bea", "user:bea"), ns.PolicyConflict.MOVED),
        ("Bea", "bea", ("user:Bea", "user:bea"), ns.PolicyConflict.EQUAL),
        ("Bea", "BEA", ("user:Bea", "user:BEA"), ns.PolicyConflict.EQUAL),
    ),
)
async def test_a_conflicting_name_registered_after_the_check_drops_the_policy(
    node: Node, fake: FakeEngine, old: str, local_part: str, names: Any, kind: int
) -> None:
    fill(fake, [old])
    fake.before = lambda: fill(fake, [local_part])
    answer = await node.put_namespace(put(), WAIT)
    assert not answer.accepted
    assert [(item.name, item.other, item.kind) for item in answer.conflicts] == [(*names, kind)]
    assert answer.namespace == ns.Namespace(name="user")
    assert not namespace_state(fake.registry.view(), "user").pending_version


async def test_a_draining_node_leaves_a_pending_policy_to_the_others(
    node: Node, fake: FakeEngine
) -> None:
    fill(fake, [f"n{number:04}" for number in range(3 * policy_rollout.STEP_NAMES_MAX)])
    fake.after = lambda: len(fake.calls.proposals) == 2 and node.begin_drain()
    answer = await node.put_namespace(put(), WAIT)
    assert answer.accepted
    assert answer.namespace.pending_through == f"user:n{policy_rollout.STEP_NAMES_MAX - 1:04}"
    await asyncio.wait_for(node.drained(), 10)


async def test_a_policy_dropped_by_another_node_is_not_accepted(
    node: Node, fake: FakeEngine
) -> None:
    fill(fake, ["ann"])

    def drop() -> None:
        version = namespace_state(fake.registry.view(), "user").pending_version
        if version:
            fake.registry.decide(AbandonPolicy(b"drop", "user", version))

    fake.after = drop
    answer = await node.put_namespace(put(), WAIT)
    assert (answer.accepted, answer.conflict_count) == (False, 0)
    assert answer.namespace == ns.Namespace(name="user")


async def test_a_late_put_reports_its_progress(fake: FakeEngine, clock: Clock) -> None:
    node, late = node_with(fake, clock), clock.now + 29.0
    fill(fake, [f"n{number:04}" for number in range(2 * policy_rollout.STEP_NAMES_MAX)])
    fake.after = lambda: len(fake.calls.proposals) == 2 and setattr(clock, "now", late)
    answer = await node.put_namespace(put(), 30.0)
    assert (answer.accepted, answer.namespace.policy_version) == (True, 0)
    assert answer.namespace.pending_version == 2 * policy_rollout.STEP_NAMES_MAX + 1
    assert answer.namespace.pending_through == f"user:n{policy_rollout.STEP_NAMES_MAX - 1:04}"


async def test_an_invalid_policy_is_refused(node: Node, fake: FakeEngine) -> None:
    with pytest.raises(errors.InvalidRequest) as caught:
        await node.put_namespace(put(ns.Policy(profile=ns.Policy.EMAIL, squeeze=True)), WAIT)
    assert caught.value.metadata == {"field": "policy.squeeze"}
    with pytest.raises(errors.InvalidRequest) as caught:
        await node.get_namespace(ns.GetNamespaceRequest(name="?"), WAIT)
    assert caught.value.metadata == {"field": "name"}
    assert fake.calls.proposals == []


async def test_policies_cannot_be_set_or_read_without_a_majority(
    node: Node, fake: FakeEngine
) -> None:
    fake.switches.quorum = False
    for call in (
        node.put_namespace(put(), WAIT),
        node.get_namespace(ns.GetNamespaceRequest(name="user"), WAIT),
        node.list_namespaces(ns.ListNamespacesRequest(), WAIT),
    ):
        with pytest.raises(errors.NoQuorum):
            await call
    node.begin_drain()
    with pytest.raises(errors.ShuttingDown):
        await node.put_namespace(put(), WAIT)
    await asyncio.wait_for(node.drained(), 10)


async def test_a_name_that_passes_on_during_a_rollout_gets_its_keys(
    node: Node, fake: FakeEngine
) -> None:
    await node.adopt(
        databases_pb2.AdoptRequest(names=["user:paypal"] * 2, owners=["ann", "bob"]), WAIT
    )
    assert (
        fake.registry.decide(write_requests.put_command(put()))[0].verdict is Verdict.POLICY_PENDING
    )
    await node.release(pb.ReleaseRequest(name="user:paypal", owner="ann"), WAIT)
    assert (await node.put_namespace(put(), WAIT)).accepted
    alike = await node.register(pb.RegisterRequest(name="user:paypa1"), WAIT)
    assert alike.refusal == records_pb2.CONFUSABLE
