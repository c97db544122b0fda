"""Scores a node by what a read there costs this client. This module has no I/O and no clock.

    score = 1 / (i * delay + j * response + k * distance + l * errors)

The node's own `response_time_ms_mean` is not a term. It includes writes that wait for a distant
leader, so the nearest node would look slowest.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, fields
from math import inf
from typing import NamedTuple

from namestore.errors import ConfigError
from namestore.v1.cluster_pb2 import StatusResponse

_HALF_LIFE_SECONDS = 10.0
_PROBES_KEPT = 6
# Nodes whose sum is this close to the best count as equally good, so that clients spread over them.
_CLOSE_FACTOR, _CLOSE_MS = 1.2, 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Weights:
    """How much each term counts when a client chooses the node for its reads. 0 ignores a term.

    Attributes:
        delay: For each millisecond of the node's replication delay. By default, 2 s count like a
            distance of 100 ms.
        response: For each millisecond that the node's answers take beyond its distance.
        distance: For each millisecond of the round trip to the node.
        errors: For the share of calls that fail, from 0 to 1. By default, an error costs a second.

    Raises:
        ConfigError: A weight is not a finite number, or is negative.
    """

    delay: float = 0.05
    response: float = 1.0
    distance: float = 1.0
    errors: float = 1000.0

    def __post_init__(self) -> None:
        for field in fields(self):
            weight = getattr(self, field.name)
            if not isinstance(weight, (int, float)) or not 0 <= weight < inf:
                raise ConfigError(f"the weight {field.name} is {weight!r}; give a number from 0")


DEFAULT_WEIGHTS = Weights()


class Terms(NamedTuple):
    """The terms of a score, each multiplied by its weight."""

    delay: float
    response: float
    distance: float
    errors: float


@dataclass(frozen=True, slots=True)
class Score:
    """How a client rates a node.

    Attributes:
        endpoint: The address at which the client reaches the node.
        node_id: The id of the node.
        serving: False: the node comes last, whatever its score.
        delay: The node's replication delay in milliseconds, times its weight.
        response: The time of recent stale look-ups and probes beyond the distance, in milliseconds,
            times its weight.
        distance: The quickest of the last six probes in milliseconds, times its weight.
        errors: The client's or the node's share of failed calls, if greater, times its weight.
        reads: Whether the node is among the best. The client draws one of these for its reads.
        writes: Whether the node is the leader, to which the client sends its writes.
    """

    endpoint: str
    node_id: str
    serving: bool
    delay: float
    response: float
    distance: float
    errors: float
    reads: bool
    writes: bool

    @property
    def total(self) -> float:
        """The sum of the terms: roughly what a stale read at this node costs, in milliseconds."""
        return self.delay + self.response + self.distance + self.errors

    @property
    def value(self) -> float:
        """The score: 1 / `total`. Higher is better."""
        return 1 / self.total if self.total else inf


class _Average:
    """A moving average over time. A sample stands for the time since the one before it.

    So a busy past does not outweigh the rare probes of a node that is no longer used.
    """

    __slots__ = ("_at", "value")

    def __init__(self) -> None:
        self.value, self._at = 0.0, -inf

    def add(self, sample: float, now: float) -> None:
        kept = 0.5 ** ((now - self._at) / _HALF_LIFE_SECONDS)
        self.value, self._at = self.value * kept + sample * (1 - kept), now


class Measurements:
    """What a client has measured of one endpoint. Times are in seconds."""

    def __init__(self) -> None:
        self._probes: deque[float] = deque(maxlen=_PROBES_KEPT)
        self._response, self._errors = _Average(), _Average()
        self._delay_ms = self._node_errors = 0.0

    @property
    def is_empty(self) -> bool:
        """True until the endpoint has answered a probe."""
        return not self._probes

    def probed(self, status: StatusResponse, took: float, now: float) -> None:
        """Records the answer to a probe."""
        # The first probe also waits for the connection to be ready, which later calls do not.
        self.answered(took if self._probes else None, now)
        self._probes.append(took)
        self._delay_ms, self._node_errors = status.replication_delay_ms, status.error_rate

    def answered(self, took: float | None, now: float) -> None:
        """Records an answer. `took` is None if the call may have waited for other nodes."""
        self._errors.add(0.0, now)
        if took is not None:
            self._response.add(took, now)

    def failed(self, now: float) -> None:
        """Records a failure. Its time does not count: a node that fails quickly is not fast."""
        self._errors.add(1.0, now)

    def terms(self, weights: Weights) -> Terms | None:
        """Returns the terms of the score, or None if the endpoint has never answered a probe."""
        if not self._probes:
            return None
        distance = min(self._probes)
        return Terms(
            weights.delay * self._delay_ms,
            weights.response * max(0.0, self._response.value - distance) * 1000,
            weights.distance * distance * 1000,
            weights.errors * max(self._errors.value, self._node_errors),
        )


def close_to_best(totals: Mapping[str, float]) -> list[str]:
    """Returns the endpoints whose sum of terms is about as low as the lowest, best first."""
    ordered = sorted(totals, key=totals.__getitem__)
    limit = totals[ordered[0]] * _CLOSE_FACTOR + _CLOSE_MS
    return [ordered[0], *(each for each in ordered[1:] if totals[each] <= limit)]
