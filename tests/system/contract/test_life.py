"""The life of a name through the client: on an embedded registry, and on a node over gRPC."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from namestore import aio, embedded, errors
from namestore.api.refusals import Refusal
from namestore.client.values.names import Ending, NewName
from namestore.client.values.namespaces import ConflictKind
from namestore.policy import HoldBack, Policy, Profile
from tests.support.running_node import RunningNode, start

USERS = Policy(
    profile=Profile.USERNAME,
    length_min=3,
    look_alikes=True,
    reserved=("admin*",),
    hold_back=HoldBack.fixed(3600),
    redirect_after_rename=True,
    names_per_owner_max=2,
    reservation_default_s=60,
    reservation_longest_s=120,
)


@pytest.fixture(params=("embedded", "node"))
async def names(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[aio.NameStore]:
    async with AsyncExitStack() as stack:
        if request.param == "embedded":
            opened = await embedded.open_async(tmp_path, timeout=30)
        else:
            running = await start(tmp_path)
            stack.push_async_callback(running.ended)
            opened = aio.NameStore(running.address, timeout=30)
        yield await stack.enter_async_context(opened)


async def test_a_reservation_is_confirmed_or_released(names: aio.NameStore) -> None:
    """Releasing a reservation starts no hold-back."""
    await names.put_namespace("user", USERS)
    reservation = (await names.register("user:Alice", "me", ttl="default")).record
    held = await names.lookup("user:alice")
    assert held is not None
    assert held.expire_time == reservation.expire_time is not None
    assert (held.expire_time - held.create_time).total_seconds() == 60
    await names.confirm("user:alice", "me")
    kept = await names.lookup("user:alice")
    assert kept is not None
    assert (kept.expire_time, kept.display_name) == (None, "user:Alice")
    assert await names.register("user:bob", "me", ttl="default")
    await names.release("user:bob", "me")
    assert await names.register("user:bob", "somebody else")


async def test_a_late_confirm_is_refused(running: RunningNode) -> None:
    """The log's time decides. The name is then free for another owner."""
    async with aio.NameStore(running.address, timeout=30) as names:
        assert await names.register("user:alice", "me", ttl=60)
        running.fake.registry.clock_ms += 61_000
        with pytest.raises(errors.NameNotFound):
            await names.confirm("user:alice", "me")
        assert await names.register("user:alice", "you")
        with pytest.raises(errors.NotOwner):
            await names.confirm("user:alice", "me")


async def test_an_embedded_registry_frees_expired_reservations(tmp_path: Path) -> None:
    """The node does this without any other write."""
    async with await embedded.open_async(tmp_path, timeout=30) as names:
        assert await names.register("user:alice", "me", ttl=0.05)
        async with asyncio.timeout(30):
            while await names.contains("user:alice"):  # noqa: ASYNC110  # time ends it
                await asyncio.sleep(0.02)
        history = await names.history("user:alice")
        assert [holding.end_kind for holding in history.holdings] == [Ending.EXPIRED]


async def test_refusals_of_a_policy_give_their_reasons(names: aio.NameStore) -> None:
    """A refusal names the conflicting name, or the end of the hold-back."""
    result = await names.put_namespace("user", USERS)
    assert result
    assert result.namespace.policy == USERS
    assert await names.register("user:paypal", "me")
    alike = await names.register("user:paypa1", "you")
    assert alike.refusal is Refusal.CONFUSABLE
    assert alike.record is not None
    assert alike.record.name == "user:paypal"
    reserved = await names.register("user:administrator", "you")
    assert (reserved.refusal, reserved.conflicts_with) == (Refusal.RESERVED_WORD, "admin*")
    short = await names.register("user:ab", "you")
    assert (short.refusal, short.policy_reason) == (Refusal.INVALID_BY_POLICY, "TOO_SHORT")
    assert await names.register("user:second", "me")
    third = await names.register("user:third", "me")
    assert third.refusal is Refusal.OWNER_LIMIT
    await names.release("user:paypal", "me")
    held_back = await names.register("user:paypal", "you")
    assert held_back.refusal is Refusal.HELD_BACK
    assert held_back.until is not None


async def test_a_full_namespace_has_room_again_after_a_release(names: aio.NameStore) -> None:
    assert await names.register("user:old", "me")
    assert await names.put_namespace("user", Policy(profile="exact", names_max=3))
    wanted = [NewName(f"user:{n}", owner=f"o{n}") for n in range(3)]
    whole = await names.register_all(wanted)
    assert [result.refusal for result in whole.results] == [None, None, Refusal.NAMESPACE_FULL]
    each = await names.register_many(wanted)
    assert [result.refusal for result in each if not result] == [Refusal.NAMESPACE_FULL]
    assert (await names.register("user:old", "you")).refusal is Refusal.TAKEN
    assert await names.register("post:a", "me")
    moved = await names.rename("post:a", "user:a", "me")
    assert moved.refusal is Refusal.NAMESPACE_FULL
    await names.release("user:old", "me")
    assert await names.rename("user:0", "user:zero", "o0")
    assert await names.register("user:new", "you")
    assert (await names.register("user:newer", "you")).refusal is Refusal.NAMESPACE_FULL


@pytest.mark.parametrize(
    ("limit", "refusal"),
    (("names_max", Refusal.NAMESPACE_FULL), ("names_per_owner_max", Refusal.OWNER_LIMIT)),
)
async def test_a_limit_of_zero_allows_no_name(
    names: aio.NameStore, limit: str, refusal: Refusal
) -> None:
    assert await names.put_namespace("user", Policy(profile="exact", **{limit: 0}))
    assert (await names.register("user:a", "me")).refusal is refusal
    assert await names.put_namespace("user", Policy(profile="exact", **{limit: None}))
    assert await names.register("user:a", "me")


async def test_an_owner_at_the_limit_has_room_again_after_a_release(names: aio.NameStore) -> None:
    """The limit applies to every way of getting a name, and does not affect other owners."""
    assert await names.register("user:old", "me")
    assert await names.put_namespace("user", Policy(profile="exact", names_per_owner_max=2))
    wanted = [f"user:{n}" for n in range(3)]
    each = await names.register_many(wanted, "me")
    assert [result.refusal for result in each] == [None, Refusal.OWNER_LIMIT, Refusal.OWNER_LIMIT]
    assert await names.register("user:1", "you")
    with pytest.raises(errors.OwnerLimit):
        await names.update("user:1", "you", new_owner="me")
    assert await names.register("post:a", "me")
    moved = await names.rename("post:a", "user:a", "me")
    assert moved.refusal is Refusal.OWNER_LIMIT
    assert await names.rename("user:0", "user:zero", "me")
    await names.release("user:old", "me")
    await names.update("user:1", "you", new_owner="me")


async def test_a_refused_policy_lists_the_conflicting_names(names: aio.NameStore) -> None:
    for name in ("user:alice", "user:Alice", "user:a b"):
        assert await names.register(name, "me")
    refused = await names.put_namespace("user", USERS)
    assert not refused
    kinds = {conflict.name: conflict.kind for conflict in refused.conflicts}
    assert kinds == {"user:Alice": ConflictKind.EQUAL}
    assert (await names.get_namespace("user")).policy is None
    for name in ("user:Alice", "user:a b"):
        await names.release(name, "me")
    tried = await names.put_namespace("user", USERS, dry_run=True)
    assert tried
    assert await names.list_namespaces() == []
    put = await names.put_namespace("user", USERS)
    with pytest.raises(errors.StaleFence):
        await names.put_namespace("user", Policy(profile="exact"), expected_version=0)
    version = put.namespace.policy_version
    assert await names.put_namespace(
        "user", Policy(profile="exact", length_min=2), expected_version=version
    )
    replaced = await names.put_namespace("user", Policy(profile="exact"))
    assert replaced == await names.put_namespace(
        "user", Policy(profile="exact"), request_id=replaced.request_id
    )
    (state,) = await names.list_namespaces()
    assert (state.name, state.policy) == ("user", Policy(profile="exact"))


async def test_renames_leave_redirects_and_history(names: aio.NameStore) -> None:
    """The old name leads to the new one; each holding has its owner, its end and its reason."""
    await names.put_namespace("user", USERS)
    first = await names.register("user:alice", "me", b"payload")
    handed = await names.update("user:alice", "me", new_owner="you", payload=b"x")
    assert (handed.owner, handed.payload) == ("you", b"x")
    assert first.record is not None
    assert handed.create_revision == first.record.create_revision
    with pytest.raises(errors.NotOwner):
        await names.rename("user:alice", "user:alina", "me")
    taken = await names.rename("user:alice", "user:adminx", "you")
    assert taken.refusal is Refusal.RESERVED_WORD
    renamed = await names.rename("user:alice", "user:alina", "you")
    assert renamed
    assert renamed.record is not None
    assert (renamed.record.name, renamed.record.payload) == ("user:alina", b"x")
    found = await names.resolve("user:Alice")
    assert not found
    assert found.redirect == renamed.record
    history = await names.history("user:alice")
    assert [(holding.owner, holding.end_kind) for holding in history.holdings] == [
        ("me", Ending.HANDED_OVER),
        ("you", Ending.RENAMED_AWAY),
    ]
    assert history.revision >= renamed.revision
    (holding,) = (await names.history("user:alina")).holdings
    assert (holding.owner, holding.to_time) == ("you", None)
