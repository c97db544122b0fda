"""A backup holds the whole registry, and an empty one becomes the same by it."""

import pytest

from namestore.errors import InvalidRequest
from namestore.policy import HoldBack, Policy
from namestore.server.core import backup, queries
from namestore.server.core.commands import PutNamespace, Release, RequestedName, register
from namestore.server.core.keys import META_KEY, OUTCOME_PREFIX, RESTORE_KEY, events_key
from namestore.server.core.values import Verdict, encode_policy
from tests.support.lives import Life
from tests.support.registry_driver import RegistryDriver

MINUTE_MS = 60_000


@pytest.fixture
def life() -> Life:
    """Names in every state, and one that is older than its namespace's rules."""
    life = Life(
        Policy(
            profile="exact",
            look_alikes=True,
            hold_back=HoldBack.fixed(3600),
            redirect_after_rename=True,
            names_per_owner_max=9,
        )
    )
    for name in ("user:ann", "user:bob", "user:cy"):
        life.take(name, "o")
    life.take("user:reserved", "o", MINUTE_MS)
    life.let_go("user:bob", "o")
    life.rename("user:cy", "user:cyd", "o")
    life.update("user:ann", "o", "p")
    life.take("post:1")
    return life


def chunks_of(life: Life) -> list[bytes]:
    view = life.registry.view()
    return list(backup.chunks(view, view.meta))


def restored(chunks: list[bytes]) -> RegistryDriver:
    registry = RegistryDriver()
    for chunk in chunks:
        (outcome,) = registry.decide(backup.restore_command(chunk))
        assert outcome.verdict is Verdict.ACCEPTED
    return registry


def test_a_restored_registry_has_the_same_state_to_the_byte(
    life: Life, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup, "CHUNK_ROWS_MAX", 5)
    chunks = chunks_of(life)
    assert len(chunks) > 3
    registry = restored(chunks)
    theirs, ours = dict(life.registry.state.content), dict(registry.state.content)
    del theirs[META_KEY], ours[META_KEY], ours[RESTORE_KEY]
    del ours[events_key(life.registry.meta.revision + 1)]  # the revisions that it skips
    assert theirs == ours
    meta, original = registry.meta, life.registry.meta
    assert meta == original._replace(
        applied_index=meta.applied_index, revision=meta.revision, restored=meta.closure
    )


def test_the_outcomes_of_an_old_backup_are_forgotten(life: Life) -> None:
    registry = RegistryDriver()
    registry.clock_ms = life.registry.clock_ms
    registry.pass_hours(26)
    (chunk,) = chunks_of(life)
    registry.decide(backup.restore_command(chunk))
    assert list(registry.state.scan(OUTCOME_PREFIX, OUTCOME_PREFIX))
    for _ in range(3):  # each entry removes only a few
        registry.apply()
    assert not list(registry.state.scan(OUTCOME_PREFIX, OUTCOME_PREFIX))


def test_chunks_are_idempotent_and_a_used_registry_is_not_restored(life: Life) -> None:
    chunks = chunks_of(life)
    registry = restored([*chunks, chunks[-1]])
    (outcome,) = life.registry.decide(backup.restore_command(chunks[-1]))
    assert outcome.verdict is Verdict.STALE_FENCE  # though it changed as often
    other = Life()
    other.take("user:x")
    before = dict(other.registry.state.content)
    (outcome,) = other.registry.decide(backup.restore_command(chunks[0]))
    assert outcome.verdict is Verdict.STALE_FENCE
    del before[META_KEY]
    assert before.items() <= other.registry.state.content.items()
    assert registry.meta.revision == restored(chunks).meta.revision


def test_until_a_restore_is_complete_nothing_else_changes_the_registry(
    life: Life, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup, "CHUNK_ROWS_MAX", 5)
    chunks = chunks_of(life)
    life.take("post:2")
    later = chunks_of(life)
    registry = restored(chunks[:1])
    stranger = register(
        [RequestedName("user:new", b"1", "x"), RequestedName("user:ann", b"2", "x")]
    )
    changes = (
        stranger,
        Release(b"3", "user:ann", "o"),
        PutNamespace(b"4", "user", encode_policy(Policy(profile="exact")), 0),
    )
    for command in changes:
        verdicts = {outcome.verdict for outcome in registry.decide(command)}
        assert verdicts == {Verdict.CLOSED}
    (outcome,) = registry.decide(backup.restore_command(later[0]))
    assert (outcome.verdict, outcome.revision) == (Verdict.STALE_FENCE, 0)
    for chunk in chunks:
        registry.decide(backup.restore_command(chunk))
    whole = restored(chunks)
    assert registry.state.content.keys() == whole.state.content.keys()
    assert registry.meta.revision == whole.meta.revision


def test_an_expired_reservation_does_not_disturb_a_restore(
    life: Life, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader frees it only after the state is complete."""
    monkeypatch.setattr(backup, "CHUNK_ROWS_MAX", 5)
    registry = RegistryDriver()
    registry.clock_ms = life.registry.clock_ms + 10 * MINUTE_MS
    for chunk in chunks_of(life):
        registry.decide(backup.restore_command(chunk))
        due = queries.due_expirations(registry.view(), registry.clock_ms)
        if due is not None:
            (outcome,) = registry.decide(due)
            whole = registry.meta.revision > 0
            assert outcome.verdict is (Verdict.EXPIRED if whole else Verdict.CLOSED)
    assert registry.meta.name_count == life.registry.meta.name_count - 1


@pytest.mark.parametrize("damage", (b"", b"\x92\x91\x92\xc4\x01z\xc4\x00\xc4\x00"))
def test_a_damaged_chunk_is_refused_before_the_log(life: Life, damage: bytes) -> None:
    with pytest.raises(InvalidRequest, match="damaged"):
        backup.restore_command(damage or chunks_of(life)[0][:-1])
