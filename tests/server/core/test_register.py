"""Requests that come again, and entries: their place, their time, and damage."""

import pytest

from namestore.errors import InvariantViolation
from namestore.server.core.commands import Entry, MalformedCommand, Mode
from namestore.server.core.keys import name_key
from namestore.server.core.state_machine import apply_entry, apply_nothing
from namestore.server.core.values import Outcome, StateMeta, Verdict
from tests.support.registry_driver import (
    DictState,
    RegistryDriver,
    register,
    register_all,
    register_each,
    release,
)


@pytest.fixture
def registry() -> RegistryDriver:
    return RegistryDriver()


def _verdicts(decision: tuple[Outcome, ...]) -> list[str]:
    return [outcome.verdict.name for outcome in decision]


@pytest.mark.parametrize(
    "other",
    (
        register("r1", "user:a", "bob"),
        register("r1", "user:a", "ann", b"other payload"),
        register("r1", "user:a", "ann", b"", "user:A"),
        release("r1", "user:a", "ann"),
    ),
)
def test_a_reused_request_id_is_refused(registry: RegistryDriver, other: object) -> None:
    first = registry.decide(register("r1", "user:a", "ann"))

    (outcome,) = registry.decide(other)  # type: ignore[arg-type]

    assert outcome == Outcome(Verdict.REQUEST_ID_REUSED, 1)
    assert registry.names() == {"user:a"}
    assert registry.decide(register("r1", "user:a", "ann")) == first


def test_all_or_nothing_registers_nothing_if_one_name_is_taken(registry: RegistryDriver) -> None:
    registry.decide(register("r1", "user:b"))

    decision = registry.decide(register_all("r2", "user:a", "user:b", "user:c"))

    assert _verdicts(decision) == ["NOT_TRIED", "TAKEN", "NOT_TRIED"]
    assert registry.names() == {"user:b"}
    registry.decide(release("r3", "user:b"))
    assert registry.decide(register_all("r2", "user:a", "user:b", "user:c")) == decision


def test_nothing_is_stored_for_a_candidate_that_was_not_tried() -> None:
    def state_after(*candidates: str) -> dict[bytes, bytes]:
        registry = RegistryDriver()
        registry.decide(register("r1", "post:a"))
        command = register_each("r2", *candidates, mode=Mode.FIRST)
        first = registry.decide(command)
        registry.decide(release("r3", "post:a"))
        assert registry.decide(command) == first
        return registry.state.content

    assert state_after("post:a", "post:b", "post:c", "post:d") == state_after("post:a", "post:b")


@pytest.mark.parametrize(("index", "term"), ((5, 3), (4, 3), (7, 3), (6, 2)))
def test_an_entry_out_of_order_is_not_applied(index: int, term: int) -> None:
    """An entry is applied once and none is left out; otherwise the node stops."""
    meta = StateMeta(applied_index=5, applied_term=3)

    with pytest.raises(InvariantViolation, match=f"entry {index} of term {term}"):
        apply_entry(DictState(), meta, index, term, Entry(1, []))
    with pytest.raises(InvariantViolation, match=f"entry {index} of term {term}"):
        apply_nothing(meta, index, term)


def test_an_entry_with_a_malformed_command_decides_nothing(registry: RegistryDriver) -> None:
    """It is found before the first decision, so no half of an entry is ever seen."""
    with pytest.raises(MalformedCommand):
        apply_entry(registry.state, StateMeta(), 1, 1, Entry(1, [b"\xc0"]))
    assert registry.state.content == {}


@pytest.mark.parametrize("damage", (b"", b"\xc0", b"\x90", b"\x91\x01", b"\x91\xa1x"))
def test_an_unreadable_stored_value_stops_the_node(registry: RegistryDriver, damage: bytes) -> None:
    registry.decide(register("r1", "user:a"))
    registry.state.content[name_key("user:a")] = damage
    with pytest.raises(InvariantViolation, match="record"):
        registry.decide(register("r2", "user:a"))

    registry.state.content[b"or1:user"] = damage
    with pytest.raises(InvariantViolation, match="remembered outcome"):
        registry.decide(register("r1", "user:b"))
