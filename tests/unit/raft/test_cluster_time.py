"""The log's time is what a majority of clocks have passed."""

from __future__ import annotations

import pytest

from namestore.raft.cluster_time import ClusterTime

VOTERS = ("n1", "n2", "n3")
NOON = 1_800_000_000_000
HOUR = 3_600_000


class Clocks:
    """The clocks of one node: one that only runs, one that is set."""

    def __init__(self) -> None:
        self.seconds = 100.0
        self.wall_ms = NOON

    def pass_(self, seconds: float) -> None:
        self.seconds += seconds
        self.wall_ms += int(seconds * 1000)


@pytest.fixture
def clocks() -> Clocks:
    return Clocks()


@pytest.fixture
def time(clocks: Clocks) -> ClusterTime:
    made = ClusterTime(lambda: clocks.seconds, lambda: clocks.wall_ms)
    made.begin(0)
    return made


def now(time: ClusterTime, voters: tuple[str, ...] = VOTERS) -> int | None:
    return time.now_ms("n1", voters, len(voters) // 2 + 1)


def test_cluster_time_is_unknown_until_a_majority_has_reported(time: ClusterTime) -> None:
    """One clock of three is no time; one of one is."""
    assert now(time) is None
    assert now(time, ("n1",)) == NOON
    time.heard("n2", NOON)
    assert now(time) == NOON


@pytest.mark.parametrize("wrong_ms", (-30 * HOUR, 30 * HOUR))
def test_cluster_time_does_not_follow_a_leader_with_a_wrong_clock(
    time: ClusterTime, clocks: Clocks, wrong_ms: int
) -> None:
    """The leader's own clock is one among the others."""
    clocks.wall_ms += wrong_ms
    time.heard("n2", NOON)
    time.heard("n3", NOON + 5)
    assert now(time) in (NOON, NOON + 5)


def test_cluster_time_runs_on_while_clocks_are_set_back(time: ClusterTime, clocks: Clocks) -> None:
    """A majority set back does not take it back, and does not stop it either: it goes on a tenth
    slower until they are there."""
    time.heard("n2", NOON)
    assert now(time) == NOON
    clocks.wall_ms -= HOUR
    clocks.pass_(2.0)
    time.heard("n2", NOON - HOUR)
    assert now(time) == NOON + 1800


@pytest.mark.parametrize("step_s", (0.001, 0.05, 3.0))
def test_cluster_time_does_not_run_away_with_a_monotonic_clock_that_is_fast(
    time: ClusterTime, clocks: Clocks, step_s: float
) -> None:
    """By a twentieth, for hours: it stays with the wall clocks, and never runs backwards."""
    last, passed_s = NOON, 0.0
    for _ in range(6000):
        clocks.seconds += step_s * 1.05
        passed_s += step_s
        clocks.wall_ms = NOON + round(passed_s * 1000)
        time.heard("n2", clocks.wall_ms)
        told = now(time)
        assert told is not None
        assert last <= told <= clocks.wall_ms + step_s * 50 + 10
        last = told
    assert last >= clocks.wall_ms


def test_cluster_time_catches_up_with_entries_applied_after_the_election(
    time: ClusterTime, clocks: Clocks
) -> None:
    """A node that was restarted may be elected with entries still to apply, and these may be ahead
    of all clocks: the log's time must not stand until the clocks are there."""
    time.begin(0)
    time.heard("n2", NOON)
    time.applied(NOON + HOUR)
    clocks.pass_(1.0)
    assert now(time) == NOON + HOUR + 900
    time.applied(NOON)
    assert now(time) == NOON + HOUR + 900


def test_cluster_time_ignores_reports_from_an_earlier_term(time: ClusterTime) -> None:
    """A clock may have been set since."""
    time.heard("n2", NOON)
    time.begin(0)
    assert now(time) is None
