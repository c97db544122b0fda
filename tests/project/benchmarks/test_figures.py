"""The arithmetic of the benchmarks: what a median, a spread and a ratio are taken of."""

from __future__ import annotations

import re

import pytest

from benchmarks.chart import chart
from benchmarks.generating import figures
from benchmarks.peers.interface import BenchmarkError
from benchmarks.report import comparison
from benchmarks.samples import (
    CLIENT_CORES,
    CLIENT_CPU,
    P50,
    P99,
    RATE,
    SERVER_CPU,
    Outcome,
    PeerNote,
    Results,
    Sample,
    Spread,
    percentile,
    ratio,
)
from benchmarks.workloads.outage import longest_gap


@pytest.mark.parametrize(
    ("percent", "expected"), ((1, 1.0), (25, 1.0), (50, 2.0), (51, 3.0), (99, 4.0), (100, 4.0))
)
def test_percentile_is_a_value_that_was_measured(percent: float, expected: float) -> None:
    """The order of the values does not matter."""
    assert percentile([3.0, 1.0, 4.0, 2.0], percent) == expected


def test_ratio_is_taken_within_a_round() -> None:
    """A slow round of the machine slows both, and leaves the ratio as it is."""
    found = ratio({0: 100.0, 1: 10.0, 2: 100.0}, {0: 50.0, 1: 5.0, 2: 25.0})
    assert found == Spread(2.0, 2.0, 4.0, 3)
    # One in which one of them failed compares nothing.
    assert ratio({0: 8.0, 1: 9.0}, {1: 3.0, 2: 1.0}) == Spread(3.0, 3.0, 3.0, 1)
    assert ratio({0: 8.0}, {1: 3.0}) is None
    assert ratio({0: 8.0}, {0: 0.0}) is None


def test_figures_add_up_processes() -> None:
    """Names of several processes add up, their latencies are ranked together, and CPU time is per
    name."""
    found = figures(
        [
            Outcome(names=300, seconds=2.0, cpu_seconds=0.5, latencies_us=[1000, 2000, 3000]),
            Outcome(names=100, seconds=2.0, cpu_seconds=0.3, latencies_us=[9000]),
        ],
        server_seconds=1.2,
    )
    assert found == {
        RATE: 200.0,
        P50: 2.0,
        P99: 9.0,
        SERVER_CPU: pytest.approx(3000.0),
        CLIENT_CPU: pytest.approx(2000.0),
        CLIENT_CORES: 0.25,
    }


def test_many_failed_calls_are_an_error() -> None:
    """The speed of the remaining calls would be misleading."""
    outcome = Outcome(names=100, seconds=1.0, latencies_us=[1000] * 100, failed=6, failure="lost")
    with pytest.raises(BenchmarkError, match="6 calls failed, 100 did not; the first: lost"):
        figures([outcome], server_seconds=1.0)


def test_outage_is_the_longest_pause_after_the_kill() -> None:
    """A longer pause before the kill does not count, but one that spans the kill does."""
    answered = [0.0, 5.0, 5.1, 5.2, 7.0, 7.5]
    assert longest_gap(answered, killed=5.3) == pytest.approx(1.8)


def test_the_report_lists_the_workloads_that_namestore_loses() -> None:
    rates = {("one", "namestore"): 50, ("one", "etcd"): 100}
    rates |= {("many", "namestore"): 300, ("many", "etcd"): 100}
    results = Results(
        {},
        {},
        peers=dict.fromkeys(("namestore", "etcd"), PeerNote("", "3.5", "", "", "", "")),
        workloads={"one": "one caller", "many": "many callers"},
        samples=[Sample(*key, 0, {RATE: rate}) for key, rate in rates.items()],
    )
    assert comparison(results)[-6:] == [
        "| one caller | 50 | **0.5** |",
        "| many callers | 300 | 3 |",
        "",
        "etcd is faster in these workloads:",
        "",
        "- one caller: 2.0 times as fast",
    ]


def test_bars_of_the_chart_are_proportional_to_the_medians() -> None:
    """A run on a busy machine says so in the image, which is shown without its report."""
    rounds = {"namestore": (900, 1234, 5000), "etcd": (2468,)}
    samples = [
        Sample("sign-up-workers", peer, number, {RATE: rate})
        for peer, rates in rounds.items()
        for number, rate in enumerate(rates)
    ]
    image = chart(Results({}, {}, warnings=["The machine was busy."], samples=samples))
    bars = re.findall(r'<rect class="(ours|theirs)".* width="(.*?)".*\n<text.*>(.*)</text>', image)
    assert bars == [("ours", "115.0", "1,230"), ("theirs", "230.0", "2,470")]
    assert "unreliable" in image
