"""Squashing: of each name the latest change, told part by part, nothing kept of those before."""

from random import Random

import pytest

from namestore.policy import Policy
from namestore.server.core import queries
from namestore.server.core.commands import PERMANENT
from namestore.server.core.queries import latest
from namestore.server.core.values import Event, StoredEventKind
from tests.support.lives import Life

NAMES = [f"user:{letter}" for letter in "abcde"]


def _events(life: Life, first: int = 1, count: int = 100_000) -> list[Event]:
    return queries.events(life.registry.view(), first, count).events


def _live_on(life: Life, rng: Random) -> None:
    """One thing happens to some name, or is refused."""
    name, owner = rng.choice(NAMES), rng.choice(("ann", "bob"))
    match rng.randrange(7):
        case 0 | 1:
            life.take(name, owner, rng.choice((PERMANENT, PERMANENT, 5000)))
        case 2:
            life.let_go(name, owner)
        case 3:
            life.update(name, owner, rng.choice(("ann", "bob")))
        case 4:
            life.rename(name, rng.choice(NAMES), owner)
        case 5:
            life.confirm(name, owner)
        case 6:
            life.pass_seconds(rng.choice((1, 10)))


@pytest.mark.parametrize("seed", range(40))
def test_squashing_sends_the_last_change_of_each_name(seed: int) -> None:
    rng, life = Random(seed), Life()
    for _ in range(60):
        _live_on(life, rng)
    told: dict[str, int] = {}
    revision = 1
    while True:
        view = life.registry.view()
        part = queries.events(view, revision, rng.randrange(1, 12)).events
        kept = latest(view, part)
        assert kept == [event for event in part if event in kept]
        told.update((event.name, event.revision) for event in kept)
        revision += len(part)
        if revision > view.meta.revision:
            break
        for _ in range(rng.randrange(3)):
            _live_on(life, rng)
    assert told == {event.name: event.revision for event in _events(life)}
    at_once = latest(life.registry.view(), _events(life))
    assert [event.revision for event in at_once] == sorted(told.values()), "each name once"


def test_squashing_keeps_policy_events() -> None:
    life = Life(Policy(profile="exact", length_max=9))
    life.take("user:a")
    life.let_go("user:a")
    kinds = [event.kind for event in latest(life.registry.view(), _events(life))]
    assert kinds[-1] is StoredEventKind.RELEASED
    assert kinds[:-1] == [event.kind for event in _events(life) if event.record is None] != []


def test_an_expired_reservation_is_sent_until_it_is_freed() -> None:
    life = Life()
    life.take("user:a", ttl_ms=1000)
    life.pass_seconds(2)
    assert [e.revision for e in latest(life.registry.view(), _events(life))] == [1]
    life.take("user:a")
    assert [e.revision for e in latest(life.registry.view(), _events(life))] == [3]
