"""A restored registry against the model, before and after it is opened."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from namestore.core import backup, integrity
from namestore.core.commands import (
    Change,
    Command,
    Confirm,
    Open,
    Register,
    Release,
    Repair,
    Update,
)
from tests.properties.registry_model import RegistryModel, as_answers
from tests.properties.strategies import Ask, Made, asks, resolve
from tests.support.registry_driver import RegistryDriver

_ASKS = st.lists(asks, max_size=15)


@given(before=_ASKS, closed=_ASKS, opened=_ASKS)
def test_a_closed_registry_decides_only_repairs(
    before: list[Ask], closed: list[Ask], opened: list[Ask]
) -> None:
    """It decides them as the model does. A refused request leaves no trace."""
    registry, model = RegistryDriver(), RegistryModel()
    model.pass_time(registry.clock_ms)
    made: list[Made] = []

    def next_command(ask: Ask) -> Command:
        made.append(resolve(ask, made, len(made), model))
        return made[-1].command

    for command in map(next_command, before):
        assert as_answers(registry.decide(command)) == model.decide(command)
    original, registry = registry, RegistryDriver()
    for chunk in backup.chunks(original.view(), original.meta):
        registry.decide(backup.restore_command(chunk))
    model.skipped = registry.meta.revision - model.revision
    for command in map(next_command, closed):
        if not isinstance(command, Register | Change):
            assert as_answers(registry.decide(command)) == model.decide(command)
            continue
        assert {outcome.verdict.name for outcome in registry.decide(command)} == {"CLOSED"}
        if isinstance(command, Register | Release | Confirm | Update):
            assert as_answers(registry.decide(Repair(command))) == model.decide(command)
    registry.decide(Open())
    for command in map(next_command, opened):
        assert as_answers(registry.decide(command)) == model.decide(command)
    assert (registry.names(), registry.meta.revision) == (model.held.keys(), model.revision)
    integrity.check(registry.state, registry.meta)
