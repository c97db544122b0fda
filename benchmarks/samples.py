"""The samples of a run, their JSON file, and statistics over rounds.

A sample is one round of one workload on one system. Nothing is averaged over rounds, so a report
can be written again from the file.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

# The figures of a sample.
RATE = "names_per_s"
P50, P99 = "p50_ms", "p99_ms"
SERVER_CPU, CLIENT_CPU = "server_cpu_us_per_name", "client_cpu_us_per_name"
CLIENT_CORES = "cores_of_the_busiest_process_of_callers"
FAILED = "failed_calls_percent"
OUTAGE = "outage_s"
MEMORY, DISK = "memory_bytes_per_name_and_node", "disk_bytes_per_name_and_node"
LOADING = "loading_names_per_s"


@dataclass(slots=True)
class Outcome:
    """What one process of callers measured.

    Attributes:
        names: Granted or looked up in calls that ended while it was timed.
        seconds: Timed.
        latencies_us: Of each of those calls.
        failed: Calls that raised, at any time.
        failure: The first of them, in words.
        cpu_seconds: Of this process, while it was timed.
    """

    names: int = 0
    seconds: float = 0.0
    cpu_seconds: float = 0.0
    latencies_us: list[int] = field(default_factory=list)
    failed: int = 0
    failure: str = ""


@dataclass(frozen=True, slots=True)
class Sample:
    """One round of one workload on one peer.

    Attributes:
        workload: Its name.
        peer: Its name.
        round: From 0; samples of one round were taken one after the other.
        values: By figure.
        error: Why there are none.
    """

    workload: str
    peer: str
    round: int
    values: dict[str, float] = field(default_factory=dict)
    error: str = ""


@dataclass(frozen=True, slots=True)
class PeerNote:
    """What the report says of a peer: see `peers.interface.Facts`, and the version found."""

    title: str
    version: str
    durable: str
    client: str
    batch: str
    lookup: str


@dataclass(slots=True)
class Results:
    """A whole run.

    Attributes:
        machine: What it ran on, by topic, in words.
        options: The command line's, as far as they bear on the figures.
        peers: By name, those that took part.
        skipped: By name, why a peer did not.
        warnings: Why the figures do not stand, in whole sentences.
        workloads: By name, their titles, in the order of the report.
        samples: All.
    """

    machine: dict[str, str]
    options: dict[str, str]
    peers: dict[str, PeerNote] = field(default_factory=dict)
    skipped: dict[str, str] = field(default_factory=dict)
    warnings: list[str] = field(default_factory=list)
    workloads: dict[str, str] = field(default_factory=dict)
    samples: list[Sample] = field(default_factory=list)

    def by_round(self, workload: str, peer: str, figure: str) -> dict[int, float]:
        """One figure of a peer in a workload, by round."""
        return {
            sample.round: sample.values[figure]
            for sample in self.samples
            if (sample.workload, sample.peer) == (workload, peer) and figure in sample.values
        }

    def save(self, path: Path) -> None:
        path.write_text(json.dumps(asdict(self), indent=1, ensure_ascii=False) + "\n")

    @classmethod
    def load(cls, path: Path) -> Results:
        raw = json.loads(path.read_text())
        peers = {name: PeerNote(**note) for name, note in raw.pop("peers").items()}
        samples = [Sample(**sample) for sample in raw.pop("samples")]
        return cls(**raw, peers=peers, samples=samples)


# -- statistics ---------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Spread:
    """The middle of several rounds, and how far they lie apart. low <= median <= high."""

    median: float
    low: float
    high: float
    rounds: int


def percentile(values: Sequence[float], percent: float) -> float:
    """The smallest of the values that at least so many percent of them do not exceed.

    Args:
        values: At least one, in any order.
        percent: 0 < percent <= 100.
    """
    ordered = sorted(values)
    return ordered[max(math.ceil(len(ordered) * percent / 100), 1) - 1]


def spread(values: Sequence[float]) -> Spread:
    """Of at least one value. The median of an even number lies between the middle two."""
    ordered, middle = sorted(values), len(values) // 2
    median = ordered[middle]
    if len(ordered) % 2 == 0:
        median = (ordered[middle - 1] + ordered[middle]) / 2
    return Spread(median, ordered[0], ordered[-1], len(ordered))


def ratio(ours: Mapping[int, float], theirs: Mapping[int, float]) -> Spread | None:
    """Ours over theirs, round by round; None: there is no round in which both have a figure.

    Args:
        ours: By round.
        theirs: By round; what is zero there counts as no figure.
    """
    both = [each for each in ours if theirs.get(each)]
    return spread([ours[each] / theirs[each] for each in both]) if both else None
