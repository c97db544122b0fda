"""Chooses the endpoint for each attempt: the leader's for writes, the best score's for the rest.

Addresses that nodes report may not work here, for example behind NAT. So the client finds the
leader by asking each endpoint for its node id, and uses the addresses of members only on request.
Any node can answer any call: the choice affects speed, not correctness.

This module has no I/O and no clock. Invariant: if the endpoints belong to two clusters, the client
makes no calls, because both clusters would grant the same name. The same holds while an endpoint
belongs to a cluster whose successor the client has seen open.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import combinations
from math import inf
from random import Random

from namestore._platform.passwords import without_passwords
from namestore.client.transport.score import (
    DEFAULT_WEIGHTS,
    Measurements,
    Score,
    Weights,
    close_to_best,
)
from namestore.errors import ConfigError
from namestore.v1.cluster_pb2 import StatusResponse

PENALTY_SECONDS_MIN = 1.0
PENALTY_SECONDS_MAX = 15.0
# How often a client that is in use probes all nodes.
PROBE_SECONDS = 10.0
PROBE_SECONDS_LEADER_UNKNOWN = 1.0
# Reads stay at one node for this long, unless it gets worse. That keeps their batches large.
_STAY_SECONDS_MIN, _STAY_SECONDS_MAX = 30.0, 60.0
# Comparing scores and measuring answers take time, so a busy client does both only this often.
_REVIEW_SECONDS, _SAMPLE_SECONDS = 1.0, 0.01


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
    shown = without_passwords(repr(endpoints))
    raise ConfigError(f"endpoints is {shown:.80}; give host:port, or a list of them")


def _check_endpoint(text: str) -> None:
    if "@" in text or "=" in text:  # the messages below would show a password
        raise ConfigError(
            "an endpoint has a user or parameters; write only host:port, such as 127.0.0.1:7101"
        )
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
        node_id: Empty: unknown, or the endpoint has stopped answering.
        cluster: The name and the id of the cluster whose calls the node answers. None: unknown, or
            the node answers none at present. The id is empty until the cluster has one.
        expected: For a discovered endpoint, the cluster id and the node id that it must have.
        is_probed: True while a probe is unanswered. The node may have fallen silent.
    """

    node_id: str = ""
    cluster: tuple[str, str] | None = None
    expected: tuple[str, str] | None = None
    is_probed: bool = False
    penalty_until: float = 0.0
    penalty_seconds: float = 0.0
    sample_at: float = 0.0
    measured: Measurements = field(default_factory=Measurements)


class Endpoints:
    """The endpoints of one client on one event loop.

    Args:
        addresses: host:port of each endpoint.
        random: Chooses among equally good endpoints, so that clients use different ones.
        weights: The weights of the score.
        discover: Whether to add the addresses of members.

    Attributes:
        addresses: The endpoints that calls can use: the given ones, and the discovered ones that
            have answered as expected.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        random: Random,
        weights: Weights = DEFAULT_WEIGHTS,
        discover: bool = False,
    ) -> None:
        self.addresses = tuple(addresses)
        self._known = {address: _Known() for address in self.addresses}
        self._random = random
        self._weights = weights
        self._discovers = discover
        self._leader_id = ""
        # The leader's endpoint. Empty: unknown, or it failed.
        self._writer = ""
        # The endpoint for all else, until when it is used, and when to check that it is still good.
        self._reader, self._stay_until, self._review_at = "", -inf, -inf
        # When to probe. Never, if there is no choice.
        self._has_choice = discover or len(self.addresses) > 1
        self._probe_at = -inf if self._has_choice else inf
        # The error message for callers while the endpoints belong to two clusters.
        self._conflict = ""
        # The ids of the clusters that an open one has replaced.
        self._replaced: set[str] = set()

    def __contains__(self, address: str) -> bool:
        return address in self._known

    # -- choosing -----------------------------------------------------------------------------

    def pick(self, now: float, avoid: Collection[str] = (), *, leader: bool = False) -> str:
        """Returns the endpoint for the next attempt.

        Args:
            now: The time in seconds.
            avoid: The endpoints at which this call has failed. They come last.
            leader: Whether a first attempt should go to the leader.

        Raises:
            ConfigError: The endpoints belong to two clusters.
        """
        if not avoid:
            if leader and self._writer:
                return self._writer
            if now < self._review_at:
                return self._reader
        self.check_one_cluster()
        best = self._best(now, avoid)
        if avoid:
            return self._reader if self._reader in best else best[0]
        if self._reader not in best or now >= self._stay_until:
            self._reader = self._random.choice(best)
            self._stay_until = now + self._random.uniform(_STAY_SECONDS_MIN, _STAY_SECONDS_MAX)
        self._review_at = now + _REVIEW_SECONDS
        return self._reader

    def draw(self, now: float, avoid: Collection[str] = ()) -> str:
        """Returns the endpoint for a long stream: any of the best. Raises like `pick`."""
        self.check_one_cluster()
        return self._random.choice(self._best(now, avoid))

    def scores(self, now: float) -> list[Score]:
        """Returns the scores of the endpoints that answer."""
        best, scores = self._best(now, ()), []
        for address in self.addresses:
            known = self._known[address]
            if known.node_id and (terms := known.measured.terms(self._weights)):
                serving, uses = (
                    known.cluster is not None,
                    (address in best, address == self._writer),
                )
                scores.append(Score(address, known.node_id, serving, *terms, *uses))
        return scores

    def _best(self, now: float, avoid: Collection[str]) -> list[str]:
        """Returns the endpoints with about the best score, among those of the best rank."""
        ranks = {each: (each in avoid, *self._rank(each, now)) for each in self.addresses}
        least = min(ranks.values())
        return close_to_best(
            {
                address: sum(self._known[address].measured.terms(self._weights) or (inf,))
                for address, rank in ranks.items()
                if rank == least
            }
        )

    def _rank(self, address: str, now: float) -> tuple[float, bool, bool, bool]:
        """Returns the reasons against an endpoint that outweigh any score, strongest first."""
        known = self._known[address]
        # Reads never move to a node whose probe is unanswered. If the leader's region falls silent,
        # the others stop serving for a moment, but the leader's last status still looks good.
        is_doubted = known.is_probed and address != self._reader
        penalty = max(known.penalty_until - now, 0.0)
        return penalty, not known.node_id, is_doubted, known.cluster is None

    # -- recording ----------------------------------------------------------------------------

    def note_probe(self, address: str, status: StatusResponse, took: float, now: float) -> bool:
        """Records how long a node took to send its status.

        Returns:
            False if a discovered endpoint is not the expected node. It must not be used then.
        """
        known = self._known.get(address)
        if known is None or known.expected not in (None, (status.cluster_id, status.node_id)):
            return False
        if known.measured.is_empty:
            self._stay_until = -inf  # draw again, or all clients would keep the first to answer
        known.measured.probed(status, took, now)
        if address not in self.addresses:
            self.addresses += (address,)
        return True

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
        known = self._known.get(address)
        if known is None:
            return
        known.node_id, known.is_probed = status.node_id, False
        known.cluster = None if status.not_serving else (status.cluster_name, status.cluster_id)
        if not status.HasField("closure"):  # a closed one may be a mistake, or an exercise
            self._replaced.update(status.predecessor_ids)
        had_conflict = bool(self._conflict)
        self._conflict = self._find_conflict({address, *connected})
        if self._conflict and not had_conflict:
            self._probe_at = -inf
        # A node that does not serve may not know the present leader and members.
        if not status.not_serving and not self._conflict:
            known.penalty_until = known.penalty_seconds = 0.0
            self._leader_id = status.leader_id or self._leader_id
            if self._discovers and status.cluster_id:
                self._discover(status)
        self._changed()
        self.check_one_cluster()

    def note_answer(self, address: str, now: float, took: float | None = None) -> None:
        """Records that the endpoint answered. `took` is the time of a stale look-up, in seconds."""
        known = self._known.get(address)
        if known is None or (now < known.sample_at and not known.penalty_until):
            return  # as after nearly every call of a busy client
        known.sample_at = now + _SAMPLE_SECONDS
        known.measured.answered(took, now)
        if known.penalty_until:
            known.penalty_until = known.penalty_seconds = 0.0
            self._changed()

    def note_failure(self, address: str, now: float, *, answered: bool = False) -> None:
        """Records that the endpoint did not answer, or that its node is stopping.

        With `answered`, the node is running but could not decide the request.
        """
        known = self._known.get(address)
        if known is None:
            return
        known.is_probed = False
        known.measured.failed(now)
        if now >= known.penalty_until:  # otherwise, other calls have reported the same failure
            twice = max(known.penalty_seconds * 2, PENALTY_SECONDS_MIN)
            known.penalty_seconds = min(twice, PENALTY_SECONDS_MAX)
            known.penalty_until = now + known.penalty_seconds
        was_leader = bool(known.node_id) and known.node_id == self._leader_id
        if was_leader:
            self._leader_id = ""
        if self._has_choice:
            self._probe_at = min(self._probe_at, now if was_leader else known.penalty_until)
        if not answered:
            known.node_id, known.cluster = "", None
        self._changed()

    def _changed(self) -> None:
        """Finds the leader's endpoint, and makes the next read compare the scores."""
        self._review_at, self._writer = -inf, ""
        if self._leader_id and not self._conflict:
            for address, known in self._known.items():
                if known.node_id == self._leader_id and not known.penalty_until:
                    self._writer = address
                    break

    # -- probing ------------------------------------------------------------------------------

    def has_failed(self, address: str) -> bool:
        """Returns True if the endpoint has failed, and no answer or status was recorded since."""
        return address in self._known and bool(self._known[address].penalty_until)

    def wants_probes(self, now: float) -> bool:
        """Returns True if it is time to probe."""
        return now >= self._probe_at

    def begin_probes(self, now: float) -> list[str]:
        """Returns the endpoints to probe now: all, except those that have just failed.

        Report each result with `note_status` or `note_failure`.
        """
        due = [address for address, known in self._known.items() if known.penalty_until <= now]
        for address in due:
            self._known[address].is_probed = True
        self._probe_at = self._next_probe_time(now)
        if not due:
            return []
        # In a random order, because a new client uses the first that answers.
        first = due.index(self._random.choice(due))
        return due[first:] + due[:first]

    def _next_probe_time(self, now: float) -> float:
        if not self._has_choice and not self._conflict:
            return inf  # no answer would change where calls go
        # If all endpoints have answered and none is the leader, more probes would not find it.
        is_elsewhere = self._leader_id and all(self._known[a].node_id for a in self.addresses)
        is_known = (self._writer or is_elsewhere) and not self._conflict
        pause = PROBE_SECONDS if is_known else PROBE_SECONDS_LEADER_UNKNOWN
        # An endpoint that has failed is probed as soon as its penalty ends.
        resting = [each.penalty_until for each in self._known.values() if each.penalty_until > now]
        return min([now + pause, *resting])

    def doubt_reader(self) -> None:
        """Makes the endpoint for reads prove itself like the others, after a timeout anywhere."""
        self._reader, self._review_at = "", -inf

    def _discover(self, status: StatusResponse) -> None:
        """Adds the addresses of members that no endpoint reaches; drops those of former ones."""
        members = {m.grpc_address: (status.cluster_id, m.node_id) for m in status.raft.members}
        for address, known in list(self._known.items()):
            if known.expected not in (None, members.get(address)):
                del self._known[address]
        self.addresses = tuple(each for each in self.addresses if each in self._known)
        if any(
            k.is_probed and k.measured.is_empty and not k.expected for k in self._known.values()
        ):
            return  # a given endpoint may turn out to be one of these members
        reached = {known.node_id for known in self._known.values()}
        for address, expected in members.items():
            if address not in self._known and expected[1] not in reached and _is_valid(address):
                self._known[address] = _Known(expected=expected)
                self._probe_at = -inf

    # -- two clusters -------------------------------------------------------------------------

    def unconfirmed(self, status: StatusResponse) -> list[str]:
        """Returns the endpoints that may belong to another cluster than a node with this status.

        These have neither answered nor failed, and the node is not connected to a member there.
        """
        connected = {peer.node_id for peer in status.raft.peers if peer.connected}
        confirmed = {m.grpc_address for m in status.raft.members if m.node_id in connected}
        return [a for a in self.addresses if self._known[a].is_probed and a not in confirmed]

    def check_one_cluster(self) -> None:
        """Raises `ConfigError` while the endpoints belong to two clusters."""
        if self._conflict:
            raise ConfigError(self._conflict)

    def _find_conflict(self, addresses: Collection[str]) -> str:
        """Returns an error message if endpoints answer for two clusters, or for a replaced one."""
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
                    "grant the same name twice, so give the endpoints of one cluster; "
                    "namestore-cli status shows the nodes and the number of names of each"
                )
        for address, _, id_ in answering:
            if id_ in self._replaced:
                return (
                    f"endpoint {address} belongs to a cluster (id {id_}) that a restored one has "
                    "replaced; stop the nodes of the old cluster, or restart this program if the "
                    "new one was given up"
                )
        return ""


def _is_valid(address: str) -> bool:
    try:
        _check_endpoint(address)
    except ConfigError:
        return False
    return True
