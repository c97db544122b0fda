"""The members of the cluster, their encoding, and the calculation of majorities.

A node uses the newest membership in its log, committed or not (Raft thesis, section 4.1).
Consecutive memberships differ by at most one voter, so their majorities overlap.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from msgspec import structs

from namestore.server.config import seat_of
from namestore.server.core.values import Value, decoder, encode

MEMBERSHIP_FORMAT = 1
# So many ids of removed nodes are kept. A membership must fit into one message.
_REMOVED_MAX = 1000


class Member(Value, frozen=True):
    """One node of the cluster.

    Attributes:
        incarnation: The incarnation of the data directory with which the node joined; empty if it
            is not known yet.
        voter: Whether the node counts towards majorities. A new member first has to catch up.
    """

    node_id: str
    raft_address: str
    grpc_address: str
    voter: bool = True
    incarnation: str = ""

    @property
    def is_replica(self) -> bool:
        """Whether it has caught up and stays without a vote: a read replica."""
        return not self.voter and bool(self.incarnation)


@dataclass(frozen=True, slots=True)
class Membership:
    """All members of the cluster, sorted by id.

    Attributes:
        cluster_id: A random id chosen by the first leader; empty before there was one.
        format: The version of log entries, commands and messages that the members write. All
            members can read it; see `formats`. 0 before there was a leader.
        removed: The ids of former members, oldest first.
        vacant: The ids of former voters whose seats wait for a voter; see `config.seat_of`.
        predecessors: The ids of the clusters that this one replaces, because it was restored or
            recovered from them. It never changes.
        voters: The ids of the voters. Computed once, because every turn of a node needs them.
        quorum: The number of voters in a majority.
    """

    members: tuple[Member, ...]
    cluster_id: str = ""
    format: int = 0
    removed: tuple[str, ...] = ()
    vacant: tuple[str, ...] = ()
    predecessors: tuple[str, ...] = ()
    voters: frozenset[str] = field(init=False, repr=False, compare=False)
    quorum: int = field(init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        voters = frozenset(member.node_id for member in self.members if member.voter)
        object.__setattr__(self, "voters", voters)
        object.__setattr__(self, "quorum", len(voters) // 2 + 1)

    def get(self, node_id: str) -> Member | None:
        """The member with this id, or None."""
        return next((member for member in self.members if member.node_id == node_id), None)

    def is_voter(self, node_id: str, incarnation: str) -> bool:
        """Whether a node is a voter with this data directory, not with an earlier one."""
        member = self.get(node_id)
        return member is not None and member.voter and member.incarnation in ("", incarnation)

    def majority_of(self, node_ids: Iterable[str]) -> bool:
        """Whether these nodes include a majority of the voters."""
        return len(self.voters.intersection(node_ids)) >= self.quorum

    def quorum_index(self, match: Mapping[str, int]) -> int:
        """The highest index that a majority of the voters has reached."""
        reached = sorted([match.get(voter, 0) for voter in self.voters], reverse=True)
        return reached[self.quorum - 1] if reached else 0

    def with_member(self, member: Member) -> Membership:
        """Returns the membership with this member added, or replaced if its id exists."""
        others = [other for other in self.members if other.node_id != member.node_id]
        ordered = sorted([*others, member], key=lambda item: item.node_id)
        removed = tuple(node_id for node_id in self.removed if node_id != member.node_id)
        vacant = self._vacant_except(member.node_id) if member.voter else self.vacant
        return replace(self, members=tuple(ordered), removed=removed, vacant=vacant)

    def without(self, node_id: str, *, keep_seat: bool = False) -> Membership:
        """Returns the membership without this node, which need not be a member.

        With `keep_seat`, the seat of a voter becomes vacant, and a vacant one stays so.
        """
        members = tuple(member for member in self.members if member.node_id != node_id)
        removed = self.removed if members == self.members else (*self.removed, node_id)
        vacant = tuple(each for each in self.vacant if keep_seat or each != node_id)
        if keep_seat and node_id in self.voters:
            vacant = (*self._vacant_except(node_id), node_id)
        return replace(self, members=members, removed=removed[-_REMOVED_MAX:], vacant=vacant)

    def _vacant_except(self, node_id: str) -> tuple[str, ...]:
        """The vacant seats, except for the seat of this node."""
        return tuple(each for each in self.vacant if seat_of(each)[0] != seat_of(node_id)[0])


class MembershipLog:
    """The memberships in a node's log. The newest one is in force, committed or not.

    Args:
        initial: The membership in force while the log contains none.

    Attributes:
        newest: The membership in force.
    """

    def __init__(self, initial: Membership) -> None:
        self._initial = self.newest = initial
        self._known: list[tuple[int, Membership]] = []  # with their log index, oldest first

    def __iter__(self) -> Iterator[Membership]:
        return iter([membership for _, membership in self._known])

    @property
    def newest_index(self) -> int:
        """The log index of the newest membership; 0 if there is none.

        For a membership that was loaded from the state, it is the applied index at that time.
        """
        return self._known[-1][0] if self._known else 0

    def agreed(self, commit_index: int) -> tuple[int, Membership] | None:
        """The log index and value of the newest committed membership; None if there is none."""
        return next((each for each in reversed(self._known) if each[0] <= commit_index), None)

    def add(self, index: int, membership: Membership) -> None:
        """Adds a membership at a log index after all others."""
        self._known.append((index, membership))
        self.newest = membership

    def truncate(self, index: int) -> bool:
        """Removes the memberships from `index` on. Returns whether that removed any."""
        kept = [each for each in self._known if each[0] < index]
        changed, self._known = len(kept) < len(self._known), kept
        self.newest = kept[-1][1] if kept else self._initial
        return changed

    def clear(self) -> None:
        """Removes all memberships, before the log is read again."""
        self._known.clear()
        self.newest = self._initial


class _StoredMembership(Value, frozen=True, tag=MEMBERSHIP_FORMAT):
    """The stored form of a membership, in the log and in the state."""

    cluster_id: str
    members: tuple[Member, ...]
    format: int
    removed: tuple[str, ...] = ()
    vacant: tuple[str, ...] = ()
    predecessors: tuple[str, ...] = ()


_decode: Callable[[bytes], _StoredMembership] = decoder(_StoredMembership, "the list of members")


def encode_membership(membership: Membership) -> bytes:
    """Encodes a membership for the log and the state."""
    return encode(
        _StoredMembership(
            **{name: getattr(membership, name) for name in _StoredMembership.__struct_fields__}
        )
    )


def decode_membership(data: bytes) -> Membership:
    """Decodes a membership. Raises the same errors as `decoder`; the node must then stop."""
    return Membership(**structs.asdict(_decode(data)))
