"""The log's clock keeps the pace of the monotonic clock, whatever the wall clocks do."""

import pytest

from namestore.server.core.values import StateMeta
from namestore.server.engines.log_clock import LogClock

NOON, MINUTE, HOUR, DAY = 1_800_000_000_000, 60_000, 3_600_000, 86_400_000
META = StateMeta(time_ms=NOON - MINUTE)


class Leader:
    """A node that has started its clock at noon."""

    def __init__(self, meta: StateMeta = META) -> None:
        self.monotonic_ms, self.wall_ms, self.meta = 100_000.0, NOON, meta
        self.clock = LogClock(lambda: self.monotonic_ms / 1000)
        self.run(0)

    def run(self, duration_ms: int, steps: int = 1, pace: float = 1.0) -> int:
        """Returns by how much the log time has advanced."""
        before = self.clock.time_ms(self.meta)
        for _ in range(steps):
            self.monotonic_ms += duration_ms / steps * pace
            self.wall_ms += duration_ms // steps
            self.clock.steer(self.wall_ms, self.meta)
        return self.clock.time_ms(self.meta) - before

    def warnings(self) -> str:
        return "".join(self.clock.warnings(self.meta, leads=True))


@pytest.mark.parametrize("steps", (1, 20_000))
@pytest.mark.parametrize(
    ("step_ms", "gained_ms", "words"),
    (
        (5000, 5000, ""),
        (-5000, -5000, ""),
        (10 * MINUTE, 6000, "10 minutes behind"),
        (-10 * MINUTE, -6000, "10 minutes ahead"),
        (60 * DAY, 60, "60 days behind"),
        (-3000 * DAY, -60, "3000 days ahead"),
    ),
)
def test_a_step_of_the_wall_clocks_is_followed_slowly_and_reported(
    step_ms: int, gained_ms: int, words: str, steps: int
) -> None:
    leader = Leader()
    leader.wall_ms += step_ms
    assert leader.run(MINUTE, steps) == pytest.approx(MINUTE + gained_ms, abs=2)
    assert words in leader.warnings() if words else not leader.warnings()
    leader.wall_ms -= step_ms
    leader.run(2 * MINUTE, steps)
    assert (leader.clock.offset_ms, leader.warnings()) == (pytest.approx(0, abs=2), "")


@pytest.mark.parametrize("sign", (1, -1))
def test_the_time_does_not_step_when_far_wall_clocks_come_near(sign: int) -> None:
    leader = Leader()
    leader.wall_ms += DAY
    leader.run(900)
    leader.wall_ms += sign * MINUTE - DAY
    assert leader.run(100) == pytest.approx(100 + sign * 10, abs=2)


@pytest.mark.parametrize("pace", (0.95, 1.05))
def test_a_wrong_monotonic_clock_does_not_carry_the_time_away(pace: float) -> None:
    assert Leader().run(2 * HOUR, 2400, pace) == pytest.approx(2 * HOUR, abs=10)


def test_a_cluster_that_was_off_for_a_month_has_the_right_time_and_reports_the_step() -> None:
    leader = Leader(StateMeta(time_ms=NOON - 30 * DAY, set_back_ms=HOUR))
    assert leader.clock.time_ms(leader.meta) == NOON
    assert "stepped ahead by 30 days" in leader.warnings()
    assert not leader.clock.warnings(leader.meta._replace(time_set_ms=NOON), leads=True)
    leader.run(HOUR + 1)
    assert not leader.warnings()


def test_the_time_runs_on_from_a_state_that_is_ahead() -> None:
    leader = Leader()
    leader.meta = StateMeta(time_ms=NOON + DAY)
    leader.run(0)
    assert leader.run(1000) == 999
