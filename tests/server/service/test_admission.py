"""How much waits, and how long; and how many names a caller may register in a second."""

import pytest

from namestore.errors import Overloaded
from namestore.server.access.limits import RateLimit
from namestore.server.config import LimitsConfig
from namestore.server.service.admission import NAMES_ALWAYS, WAIT_S_MAX, Admission
from tests.server.conftest import Clock


@pytest.fixture
def admission(clock: Clock) -> Admission:
    return Admission(LimitsConfig(pending_commands_max=20_000, pending_bytes_max=10_000), clock)


def test_a_burst_up_to_the_limit_is_admitted(admission: Admission) -> None:
    tickets = [admission.admit(1000, 0) for _ in range(20)]
    with pytest.raises(Overloaded, match="20000 names are waiting"):
        admission.admit(1, 0)
    for ticket in tickets:
        admission.release(ticket)
    admission.admit(20_000, 0)


def test_a_stalled_queue_refuses_new_calls(admission: Admission, clock: Clock) -> None:
    """The oldest has waited too long: the next is refused at once, until it is answered."""
    oldest = admission.admit(NAMES_ALWAYS, 0)
    clock.now += WAIT_S_MAX
    newer = admission.admit(1, 0)
    clock.now += 0.01
    with pytest.raises(Overloaded, match=r"the oldest for 0\.5 s"):
        admission.admit(1, 0)
    admission.release(oldest)
    more = admission.admit(NAMES_ALWAYS, 0)
    clock.now += WAIT_S_MAX
    with pytest.raises(Overloaded):
        admission.admit(1, 0)
    admission.release(more)
    admission.release(newer)


def test_a_short_queue_is_never_refused(admission: Admission, clock: Clock) -> None:
    admission.admit(NAMES_ALWAYS - 1, 0)
    clock.now += 100 * WAIT_S_MAX
    admission.admit(1, 0)
    with pytest.raises(Overloaded):
        admission.admit(1, 0)


def test_tickets_can_be_released_out_of_order(admission: Admission, clock: Clock) -> None:
    oldest = admission.admit(1, 0)
    clock.now += WAIT_S_MAX + 1
    newer = admission.admit(NAMES_ALWAYS, 0)
    admission.release(newer)
    newest = admission.admit(NAMES_ALWAYS, 0)
    with pytest.raises(Overloaded):
        admission.admit(1, 0)
    admission.release(oldest)
    last = admission.admit(1, 0)
    admission.release(newest)
    admission.release(last)
    assert not admission._tickets


def test_the_rate_limit_allows_a_burst_of_one_second() -> None:
    """A larger batch is admitted too, and later names wait for it."""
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
