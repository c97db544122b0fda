"""What the statuses of several nodes say about their cluster, such as whether a node may stop.

`namestore-cli status`, a rolling restart and the console take these verdicts from here, so that
they agree. The sentences contain the nodes' own words: escape them before you print them.
"""

from collections.abc import Sequence
from typing import Final

from namestore.client.values.cluster import EndpointStatus, NodeRole, NodeStatus

# The smallest cluster that tolerates a failure.
VOTERS_MIN: Final = 3
# Under load, followers always lack some entries. They receive this many in a moment.
_LACKING_ENTRIES_MAX: Final = 1000


# -- one node --------------------------------------------------------------------------------------


def outage_of(node: NodeStatus) -> str:
    """Returns "no quorum" or "no postgres" if the node is cut off from it, and otherwise ""."""
    if node.postgres:
        return "" if node.postgres.connected else "no postgres"
    return "" if node.require_raft().has_quorum else "no quorum"


def health_of(node: NodeStatus) -> str:
    """Returns the state of a node in one or two words, such as "serving" or "no leader"."""
    if outage := outage_of(node):
        return outage
    if not node.serving:
        return "not serving" if node.leader_id else "no leader"
    return "serving" if node.closure is None else "closed"


def voter_count(node: NodeStatus) -> int:
    """Returns the number of voters that a node knows."""
    return sum(member.voter for member in node.require_raft().members)


def progress_of(node: NodeStatus) -> tuple[int, int]:
    """Returns a key that is greatest for the most up-to-date node."""
    return node.require_raft().term, node.require_raft().commit_index


# -- all nodes -------------------------------------------------------------------------------------


def answering_nodes(answers: Sequence[EndpointStatus]) -> list[NodeStatus]:
    """Returns the status of the nodes that answered."""
    return [answer.node for answer in answers if answer.node is not None]


def leader_view(answers: Sequence[EndpointStatus]) -> NodeStatus | None:
    """Returns the status of the leader, which alone has the authoritative list of members.

    Raises:
        InvalidRequest: The nodes run on PostgreSQL.
    """
    leading = (n for n in answering_nodes(answers) if n.require_raft().role is NodeRole.LEADER)
    return max((node for node in leading if not outage_of(node)), key=progress_of, default=None)


def log_format(answers: Sequence[EndpointStatus]) -> int | None:
    """Returns the lowest format of the log that a node reports. None: no node reports one."""
    return min((node.format for node in answering_nodes(answers) if node.format), default=None)


def by_cluster(answers: Sequence[EndpointStatus]) -> list[list[NodeStatus]]:
    """Groups the nodes by their cluster. A node that waits to be added belongs to none."""
    by_id: dict[str, list[NodeStatus]] = {}
    for node in answering_nodes(answers):
        if node.cluster_id:
            by_id.setdefault(node.cluster_id, []).append(node)
    return list(by_id.values())


def why_not_one_registry(answers: Sequence[EndpointStatus]) -> str:
    """Returns why two of the nodes can grant the same name, and what to do. "": they cannot."""
    if len(by_cluster(answers)) > 1:
        # The newer cluster can be a restore that should stay, or an empty one that a node has
        # founded by mistake. Only the operator knows.
        return (
            "the endpoints belong to different clusters, which can grant the same name; find out "
            'which one has your names before you stop a node, and see "Two clusters" in '
            "docs/guides/nodes.md"
        )
    # Each primary of a database has its own leader. Nodes cannot see this if their URLs differ.
    leaders = {
        (node.postgres.address, node.node_id)
        for node in answering_nodes(answers)
        if node.postgres and node.postgres.is_writer
    }
    if len(leaders) > 1:
        both = " and ".join(f"{node_id} on {address}" for address, node_id in sorted(leaders))
        return (
            f"there are two leaders, which can grant the same name: {both}; stop the old primary, "
            "or correct the URL of the database; then restart a node with --closed, and register "
            "the missing names"
        )
    return ""


# -- restarting a node of a Raft cluster -----------------------------------------------------------


def restart_verdict(answers: Sequence[EndpointStatus]) -> str:
    """Says whether the cluster continues if any one node stops now, and if not, why."""
    if problem := why_not_ready(answers):
        return f"do not restart a node now: {problem}"
    leader = leader_view(answers)
    if leader is not None and voter_count(leader) < VOTERS_MIN:
        return "restarting a node interrupts the cluster: it has fewer than 3 voters"
    return "a node can be restarted safely"


def why_not_ready(answers: Sequence[EndpointStatus]) -> str:
    """Returns the reason not to stop any node now, or "" if any one may be stopped."""
    if len(by_cluster(answers)) > 1:
        return "the endpoints belong to different clusters"
    leader = leader_view(answers)
    if leader is None:
        return _why_no_leader(answers)
    nodes = {node.node_id: node for node in answering_nodes(answers)}
    raft = leader.require_raft()
    lacking = {peer.node_id: peer.lag_entries or 0 for peer in raft.peers}
    voters = {member.node_id for member in raft.members if member.voter}
    missing_link = _missing_link([node for node in nodes.values() if node.node_id in voters])
    for member in raft.members:
        node_id = member.node_id
        node = nodes.get(node_id)
        if node is None and member.replica:
            continue  # the majority does not depend on it
        if node is None:
            return f"{node_id} {_silence_at(member.grpc_address, answers)}"
        if not node.serving and missing_link:
            return f"{node_id} is not ready yet; {missing_link}"
        if not node.serving:
            return f"{node_id} is not ready yet"
        if lacking.get(node_id, 0) > _LACKING_ENTRIES_MAX:
            return f"{node_id} is still {lacking[node_id]:,} log entries behind"
    # Two followers serve without reaching each other, but they cannot elect the next leader.
    return missing_link


def _why_no_leader(answers: Sequence[EndpointStatus]) -> str:
    witness = next((node for node in answering_nodes(answers) if not outage_of(node)), None)
    if witness is None or not witness.leader_id:
        return "no leader is connected to a majority"
    return f"the leader {witness.leader_id} {_silence_at(witness.leader_grpc_address, answers)}"


def _silence_at(address: str, answers: Sequence[EndpointStatus]) -> str:
    """Says why the status of the node with this address is missing."""
    if any(answer.endpoint == address and answer.node is None for answer in answers):
        return "does not answer"
    return "does not answer, or is not among the endpoints"  # an endpoint can have another name


def _missing_link(nodes: Sequence[NodeStatus]) -> str:
    """Describes a missing link between two of these running nodes, or returns ""."""
    running = {node.node_id for node in nodes}
    for node in nodes:
        for peer in node.require_raft().peers:
            if peer.node_id in running and not peer.connected:
                return f"{node.node_id} cannot reach {peer.node_id}, although both run"
    return ""
