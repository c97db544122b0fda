"""Decides which format of the log a cluster writes, and says what keeps it from changing.

Each node greets its peers with its *limit*: the newest format that its release reads, or the lower
`format_max` of its configuration. The leader writes the lowest limit of all members. So the format
rises when the last member is upgraded, and falls when the first one gets a lower `format_max`.
Every leader reaches the same result, so an election changes nothing. See design/upgrades.md.

Invariant: the format changes only while all members are connected. A stopped member may return with
the release or the limit that it had.
"""

from namestore.server.engines.raft.raft import Raft

_UPGRADE = "to get the newer format, upgrade every member, also read replicas"


def lowest_limit(raft: Raft) -> int | None:
    """Returns the format that the cluster should write, or None if a member is not connected."""
    limits = _limits(raft)
    return min(limits.values()) if len(limits) == len(raft.membership.members) else None


def _limits(raft: Raft) -> dict[str, int]:
    """Returns the limit of this node, and of each member that is connected to it."""
    limits = {}
    for member in raft.membership.members:
        node_id = member.node_id
        greetings = raft.connections.greetings_of(node_id)
        if node_id == raft.node_id:
            limits[node_id] = raft.settings.identity.formats.preferred
        elif greetings and raft.connections.is_connected(node_id):
            limits[node_id] = min(greeting.limit for greeting in greetings)
    return limits


def format_warnings(raft: Raft) -> tuple[str, ...]:
    """Returns this node's warnings about the format. Only the Raft thread may call it."""
    format_, own = raft.membership.format, raft.settings.identity.formats
    if not format_:  # the node has not joined a cluster yet
        return ()
    limits = _limits(raft)
    found = _unequal_limits(raft, limits)
    absent = [each.node_id for each in raft.membership.members if each.node_id not in limits]
    wanted = min(limits.values(), default=format_)
    if wanted != format_ and absent and raft.is_leader:
        found.append(
            f"the cluster writes format {format_} instead of {wanted}, because the leader is not "
            f"connected to {', '.join(absent)}; start every member, or remove it"
        )
    elif own.preferred < own.newest and _may_have_newer_entries(raft):
        found.append(
            f"{raft.node_id} may still have log entries of a format above {own.preferred}; wait "
            "until this warning ends before you return a node to an older release"
        )
    return tuple(found)


def _unequal_limits(raft: Raft, limits: dict[str, int]) -> list[str]:
    """Names the members whose limit is below this node's."""
    own = raft.settings.identity.formats.preferred
    found = []
    for node_id, limit in limits.items():
        if limit >= own:
            continue
        held = f"{node_id} allows only format {limit} of the log"
        if any(each.format_max == limit for each in raft.connections.greetings_of(node_id)):
            found.append(f"{held}, because it runs an older release; {_UPGRADE}")
        else:
            found.append(
                f"{held}, because its format_max is lower than that of other members; give all "
                "members the same value"
            )
    return found


def _may_have_newer_entries(raft: Raft) -> bool:
    """Whether the format is still above this node's limit, or the node has not purged since."""
    state = raft.settings.seams.state
    if raft.membership.format > raft.settings.identity.formats.preferred:
        return True
    if state.meta.applied_index < raft.memberships.newest_index:
        return True
    return state.purged_index < state.meta.purge_index
