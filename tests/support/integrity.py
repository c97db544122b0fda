"""Checks a state as a restore does."""

from namestore.server.core.integrity import StateCheck
from namestore.server.core.keys import StateReader
from namestore.server.core.values import StateMeta


def check_state(state: StateReader, meta: StateMeta) -> None:
    """Raises `InvariantViolation` unless all rows agree with each other and with `meta`."""
    check = StateCheck(meta)
    check.add(state.scan(b"", b""))
    check.finish(state)
