"""The quota of names that a caller may register in a second."""

from __future__ import annotations

import pytest

from namestore.errors import Overloaded
from namestore.server.limits import RateLimit


def test_a_second_s_worth_at_once_and_then_as_time_goes_by() -> None:
    """A large batch is not refused for ever: the names after it wait."""
    now = 100.0
    quota = RateLimit(lambda: now)
    for _ in range(4):
        quota.take("ann", 1, 4)
    with pytest.raises(Overloaded, match="retry in 1 ms"):
        quota.take("ann", 1, 4)
    quota.take("bob", 1000, 4)
    now += 0.25
    quota.take("ann", 1, 4)
    with pytest.raises(Overloaded):
        quota.take("ann", 1, 4)
    with pytest.raises(Overloaded) as refused:
        quota.take("bob", 1, 4)
    now += int(refused.value.metadata["retry_after_ms"]) / 1000
    assert now == pytest.approx(100 + 999 / 4 - 1 + 0.25, abs=0.01)
    quota.take("bob", 1, 4)
