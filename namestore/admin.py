"""The types of `names.cluster`, `names.databases` and `erase`, for operators and integrations.

An application that only registers and looks up names needs none of them. The types for databases
are provisional: a minor release may change them; see docs/public-api.md.
"""

from namestore.client.blocking import Backup
from namestore.client.cluster import ClusterCalls
from namestore.client.databases import DatabaseCalls
from namestore.client.transport.score import Score, Weights
from namestore.client.values.cluster import (
    Closure,
    EndpointStatus,
    MemberState,
    NodeRole,
    NodeStatus,
    PeerState,
    PostgresStatus,
    RaftStatus,
)
from namestore.client.values.databases import (
    Adoption,
    ChangedRow,
    Comparison,
    Database,
    DatabaseChanges,
    DatabaseNamespace,
    DatabaseReset,
    Sighting,
)
from namestore.client.values.names import EraseObstacle, EraseResult

__all__ = [
    # Nodes
    "ClusterCalls",
    "EndpointStatus",
    "NodeStatus",
    "RaftStatus",
    "NodeRole",
    "Closure",
    "MemberState",
    "PeerState",
    "PostgresStatus",
    "Score",
    "Weights",
    "Backup",
    # Erasing
    "EraseResult",
    "EraseObstacle",
    # Databases
    "DatabaseCalls",
    "Adoption",
    "Database",
    "DatabaseNamespace",
    "Comparison",
    "Sighting",
    "DatabaseChanges",
    "ChangedRow",
    "DatabaseReset",
]
