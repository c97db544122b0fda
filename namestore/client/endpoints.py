"""Chooses the endpoint for each attempt, preferably the leader's.

The client only uses the endpoints that the user gave. Addresses that nodes report may not work
here, for example behind NAT. To find the leader, the client therefore asks each endpoint for its
node id. Any node can answer any call: the choice affects speed, not correctness.

This module has no I/O and no clock. Invariant: if the endpoints belong to two clusters, the client
makes no calls, because both clusters would grant the same name.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import combinations
from math import inf
from random import Random

from namestore.errors import ConfigError
from namestore.v1.cluster_pb2 import StatusResponse

PENALTY_SECONDS_MIN = 1.0
PENALTY_SECONDS_MAX = 15.0
# How often the nodes are asked for the leader.
ASK_SECONDS_LEADER_KNOWN = 10.0
ASK_SECONDS_LEADER_UNKNOWN = 1.0


def parse_endpoints(endpoints: str | Sequence[str]) -> tuple[str, ...]:
    """Returns each host:port once, in the order given.

    Args:
        endpoints: "host:port,host:port", or a sequence of host:port. IPv6: "[::1]:7101".

    Raises:
        ConfigError: There is no endpoint, or one is not host:port.
    """
    parts = endpoints.split(",") if isinstance(endpoints, str) else _listed(endpoints)
    parsed: dict[str, None] = {}
    for part in parts:
        text = part.strip()
        if text:
            _check_endpoint(text)
            parsed[text] = None
    if not parsed:
        raise ConfigError("endpoints is empty; give at least one host:port, such as 127.0.0.1:7101")
    return tuple(parsed)


def _listed(endpoints: object) -> list[str]:
    if isinstance(endpoints, Iterable) and not isinstance(endpoints, bytes):
        parts = list(endpoints)
        if all(isinstance(part, str) for part in parts):
            return parts
    raise ConfigError(f"endpoints is {endpoints!r:.80}; give host:port, or a list of them")


def _check_endpoint(text: str) -> None:
    shown = f"endpoint {text!a}"
    if "/" in text:
        raise ConfigError(f"{shown} looks like a URL; write host:port, such as 127.0.0.1:7101")
    host, colon, port = text.rpartition(":")
    if not colon or text.endswith("]"):
        raise ConfigError(f"{shown} has no port; write host:port, such as {text}:7101")
    if not host:
        raise ConfigError(f"{shown} has no host; write host:port, such as 127.0.0.1{text}")
    if ":" in host and not (host.startswith("[") and host.endswith("]")):
        raise ConfigError(f"{shown} is ambiguous; put an IPv6 address in brackets: [::1]:7101")
    if not (port.isascii() and port.isdigit() and len(port) <= 5 and 1 <= int(port) <= 65535):
        raise ConfigError(f"{shown} has the port {port!a}; use 1 to 65535")


@dataclass(slots=True)
class _Known:
    """What the client knows about an endpoint.

    Attributes:
        node_id: Empty: unknown.
        cluster: The name and the id of the cluster whose calls the node answers. None: unknown, or
            the node answers none at present. The id is empty until the cluster has one.
    """

    node_id: str = ""
    cluster: tuple[str, str] | None = None
    penalty_until: float = 0.0
    penalty_seconds: float = 0.0


class Endpoints:
    """The endpoints of one client on one event loop.

    Args:
        addresses: host:port of each endpoint.
        random: Chooses the first endpoint, so that clients use different ones.
    """

    def __init__(self, addresses: Sequence[str], random: Random) -> None:
        self.addresses = tuple(addresses)
        self._known = {address: _Known() for address in self.addresses}
        self._random = random
        self._current = random.choice(self.addresses)
        self._leader_id = ""
        # When to ask for the leader. Never, if there is only one endpoint.
        self._next_ask = 0.0 if len(self.addresses) > 1 else inf
        # The error message for callers while the endpoints belong to two clusters.
        self._conflict = ""
        # The endpoint for normal operation: the leader's, or the only one. Empty: unknown, or it
        # failed.
        self._settled = ""

    def pick(self, now: float, avoid: Collection[str] = ()) -> str:
        """Returns the endpoint for the next attempt.

        It is the leader's, or the one that answered last, or the next one. Endpoints in `avoid` and
        those that failed recently come last.

        Raises:
            ConfigError: The endpoints belong to two clusters.
        """
        if self._settled and not avoid:
            return self._settled
        self._check_one_cluster()
        first = self._leader() or self._current
        if self._known[first].penalty_until <= now and first not in avoid:
            return first
        start = self.addresses.index(first)
        in_turn = self.addresses[start:] + self.addresses[:start]
        return min(in_turn, key=lambda address: self._cost(address, now, avoid))

    def draw(self, now: float, avoid: Collection[str] = ()) -> str:
        """Returns the endpoint for a long stream: a random one that has not failed recently."""
        self._check_one_cluster()
        costs = {address: self._cost(address, now, avoid) for address in self.addresses}
        least = min(costs.values())
        return self._random.choice([address for address, cost in costs.items() if cost == least])

    def note_status(
        self, address: str, status: StatusResponse, connected: Collection[str] = ()
    ) -> None:
        """Records a node's id, its cluster and its leader from its status.

        Args:
            address: The endpoint that answered.
            status: Its answer.
            connected: All endpoints with an open connection. The others are not compared, because
                another cluster may have replaced the one that answered last.

        Raises:
            ConfigError: This node and another one answer calls for different clusters.
        """
        known = self._known[address]
        known.node_id = status.node_id
        known.cluster = None if status.not_serving else (status.cluster_name, status.cluster_id)
        had_conflict = bool(self._conflict)
        self._conflict = self._find_conflict({address, *connected})
        if self._conflict:
            self._settled = ""
            if not had_conflict:
                self._next_ask = 0.0
            self._check_one_cluster()
        # A node that does not serve may not know the present leader.
        if not status.not_serving:
            known.penalty_until = known.penalty_seconds = 0.0
            self._leader_id = status.leader_id or self._leader_id
        self._settle()

    def note_answer(self, address: str) -> None:
        """Records that the endpoint answered, possibly with an error."""
        known = self._known[address]
        if self._current == address and not known.penalty_until:
            return  # nothing has changed, as after nearly every call
        known.penalty_until = known.penalty_seconds = 0.0
        self._current = address
        self._settle()

    def note_failure(self, address: str, now: float, *, answered: bool = False) -> None:
        """Records that the endpoint did not answer, or that its node is stopping.

        With `answered`, the node is running but could not decide the request.
        """
        known = self._known[address]
        if known.node_id and known.node_id == self._leader_id:
            self._leader_id = ""
            if len(self.addresses) > 1:
                self._next_ask = now
        if not answered:
            known.node_id, known.cluster = "", None
        if now >= known.penalty_until:  # otherwise, other calls have reported the same failure
            twice = max(known.penalty_seconds * 2, PENALTY_SECONDS_MIN)
            known.penalty_seconds = min(twice, PENALTY_SECONDS_MAX)
            known.penalty_until = now + known.penalty_seconds
        self._settle()

    def asks(self, now: float) -> bool:
        """Returns True if it is time to ask for the leader."""
        return now >= self._next_ask

    def to_ask(self, now: float) -> list[str]:
        """Returns the endpoints to ask for their status now. Usually there are none.

        Calling this counts as asking.
        """
        if not self.asks(now):
            return []
        leader = self._leader()
        if leader and not self._conflict:
            self._next_ask = now + ASK_SECONDS_LEADER_KNOWN
            # Include endpoints without a known cluster, because they may belong to another one.
            return [a for a in self.addresses if a == leader or self._is_unmet(a, now)]
        self._next_ask = now + ASK_SECONDS_LEADER_UNKNOWN
        return [a for a in self.addresses if self._known[a].penalty_until <= now]

    def _is_unmet(self, address: str, now: float) -> bool:
        known = self._known[address]
        return known.cluster is None and known.penalty_until <= now

    def _check_one_cluster(self) -> None:
        if self._conflict:
            raise ConfigError(self._conflict)

    def _find_conflict(self, addresses: Collection[str]) -> str:
        """Returns an error message if two of the endpoints answer for different clusters."""
        answering = [
            (address, *known.cluster)
            for address, known in self._known.items()
            if address in addresses and known.cluster
        ]
        for (one, name, id_), (other, other_name, other_id) in combinations(answering, 2):
            if name != other_name or (id_ and other_id and id_ != other_id):
                return (
                    f"endpoint {one} belongs to the cluster {name!a} (id {id_ or 'unknown'}), and "
                    f"{other} to {other_name!a} (id {other_id or 'unknown'}); two clusters could "
                    "grant the same name twice, so give the endpoints of one cluster, or stop "
                    "the nodes of the old one"
                )
        return ""

    def _leader(self) -> str | None:
        if self._leader_id:
            for address, known in self._known.items():
                if known.node_id == self._leader_id:
                    return address
        return None

    def _settle(self) -> None:
        only = self.addresses[0] if len(self.addresses) == 1 else None
        address = self._leader() or only
        is_fine = address is not None and not self._known[address].penalty_until
        self._settled = address if address and is_fine and not self._conflict else ""

    def _cost(self, address: str, now: float, avoid: Collection[str]) -> tuple[bool, float]:
        return (address in avoid, max(self._known[address].penalty_until - now, 0.0))
