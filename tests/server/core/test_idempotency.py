"""A register is remembered by the holding it made, and by the outcome table from its end on."""

from __future__ import annotations

import pytest

from namestore.server.core.commands import (
    Candidate,
    Claim,
    Command,
    Mode,
    OtherClaim,
    Rename,
    RequestedName,
    Update,
)
from namestore.server.core.idempotency import (
    SCAN_MIN,
    fingerprint_of_command,
    fingerprint_of_request,
    ids_of,
)
from namestore.server.core.keys import outcome_key
from namestore.server.core.values import Verdict
from tests.support.registry_driver import RegistryDriver, register, register_each, release


@pytest.fixture
def registry() -> RegistryDriver:
    return RegistryDriver()


@pytest.mark.parametrize("days", (0, 1, 2, 400))
def test_a_duplicate_request_after_a_release_changes_nothing(
    registry: RegistryDriver, days: int
) -> None:
    """The request is remembered for at least a day after the holding ends."""
    first = registry.decide(register("r1", "user:a", "ann", b"pay"))
    registry.pass_hours(24 * days)
    registry.decide(release("r2", "user:a", "ann"))
    registry.pass_hours(24)
    for number in range(10):
        registry.decide(release(f"s{number}", f"user:s{number}"))

    assert registry.decide(register("r1", "user:a", "ann", b"pay")) == first
    assert registry.names() == set()


def test_a_duplicate_of_a_release_that_found_nothing_changes_nothing(
    registry: RegistryDriver,
) -> None:
    """Otherwise a late duplicate would release the name that its owner has registered since."""
    first = registry.decide(release("r1", "user:a", "ann"))
    registry.decide(register("r2", "user:a", "ann"))
    assert registry.decide(release("r1", "user:a", "ann")) == first
    assert registry.names() == {"user:a"}


def test_a_rename_with_the_request_id_of_its_target_is_refused(registry: RegistryDriver) -> None:
    registry.decide(register("r1", "user:a", "ann"))
    registry.decide(register("r2", "user:b", "ann"))
    rename = Rename(request_id=b"r2", name="user:a", owner="ann", to_name="user:b")
    assert registry.decide(rename)[0].verdict.name == "REQUEST_ID_REUSED"


@pytest.mark.parametrize("count", (1, SCAN_MIN))
def test_a_request_id_is_used_up_only_in_its_namespace(
    registry: RegistryDriver, count: int
) -> None:
    """Otherwise a caller with rights for `post` could block the sign-ups whose ids it guesses."""
    posts, users = ([f"{space}:{number}" for number in range(count)] for space in ("post", "user"))
    registry.decide(register_each("other", *posts))
    registry.decide(register_each("r", *posts))  # refused, and so remembered
    assert {each.verdict.name for each in registry.decide(register_each("r", *users))} == {
        "GRANTED"
    }
    assert verdict(registry, release("s", "post:free")) == "NAME_NOT_FOUND"
    assert verdict(registry, release("s", "user:free")) == "NAME_NOT_FOUND"
    assert verdict(registry, release("s", "user:other")) == "REQUEST_ID_REUSED"


def verdict(registry: RegistryDriver, command: Command) -> str:
    return registry.decide(command)[0].verdict.name


@pytest.mark.parametrize("count", (1, 2, SCAN_MIN, 300))
@pytest.mark.parametrize("mode", (Mode.INDEPENDENT, Mode.ALL_OR_NOTHING))
def test_a_repeated_batch_does_not_register_released_names(
    registry: RegistryDriver, count: int, mode: Mode
) -> None:
    names = [f"user:{number}" for number in range(count)]
    batch = register_each("r", *names, mode=mode)
    first = registry.decide(batch)
    for given_back in ({0, count - 1}, range(1, count - 1)):
        for place in given_back:
            registry.decide(release(f"s{place}", names[place]))
        held, revision = registry.names(), registry.meta.revision
        assert registry.decide(batch) == first
        assert (registry.names(), registry.meta.revision) == (held, revision)
    assert held == set()


def test_a_batch_that_is_repeated_in_its_own_log_entry_does_not_register_released_names(
    registry: RegistryDriver,
) -> None:
    """A large batch looks for its ids with a scan, which sees only earlier entries."""
    names = [f"user:{number}" for number in range(SCAN_MIN)]
    batch = register_each("r", *names)
    releases = [release(f"s{name}", name) for name in names]
    first, *_, repeated = registry.apply(batch, *releases, batch)
    assert (repeated, registry.names()) == (first, set())


class LaterWanted(RequestedName, frozen=True):
    """A request of a later release."""

    colour: str = ""


class LaterUpdate(Update, frozen=True, tag=4):
    """A command of a later release."""

    colour: str = ""


def test_a_request_keeps_its_fingerprint_when_a_release_adds_a_field() -> None:
    """Otherwise a retry during an upgrade is refused, and replicas store different bytes."""
    wanted = ("user:a", b"r1", "ann", b"pay")
    assert fingerprint_of_request(LaterWanted(*wanted)) == fingerprint_of_request(
        RequestedName(*wanted)
    )
    assert fingerprint_of_request(LaterWanted(*wanted, colour="red")) != fingerprint_of_request(
        RequestedName(*wanted)
    )
    update = (b"r1", "user:a", "ann")
    assert fingerprint_of_command(LaterUpdate(*update)) == fingerprint_of_command(Update(*update))
    assert fingerprint_of_command(LaterUpdate(*update, colour="red")) != fingerprint_of_command(
        Update(*update)
    )


def test_claims_of_which_only_some_are_remembered_are_not_decided_again(
    registry: RegistryDriver,
) -> None:
    other = OtherClaim("2", "ann", (Candidate("user:b"),))
    claim = Claim("1", "eu", "ann", (Candidate("user:a"),), others=(other,))
    registry.decide(claim)
    del registry.state.content[outcome_key(ids_of(claim)[0])]  # as after its day
    assert [each.verdict for each in registry.decide(claim)] == [Verdict.REQUEST_ID_REUSED] * 2
