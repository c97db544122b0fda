"""The values of the calls on namespaces, and their conversion from and to protobuf messages."""

from enum import StrEnum

from namestore.api.policies import fill_policy, policy_of
from namestore.client.values.conversion import known_member, value
from namestore.policy import Policy
from namestore.v1 import (
    namespaces_pb2,
)


class ConflictKind(StrEnum):
    """How a name and a policy conflict. `OTHER`: unknown to this version."""

    MOVED = "MOVED"
    EQUAL = "EQUAL"
    EXCLUDED = "EXCLUDED"
    OTHER = "OTHER"


@value
class PolicyConflict:
    """An existing name that conflicts with a new policy.

    Attributes:
        name: The canonical form, including the namespace.
        other: The name that it conflicts with, or its form under the new policy. Can be empty.
        message: An explanation for people.
    """

    kind: ConflictKind
    name: str
    other: str
    message: str


@value
class NamespaceState:
    """The policy of a namespace, and the one that is about to replace it.

    Attributes:
        policy_version: The revision at which the policy was set. 0: there is none.
        policy: None: there is none.
        pending_version: The version of a policy that is being applied to the existing names. 0:
            there is none.
        pending_policy: That policy. None: there is none.
        pending_through: The last name that was checked against it. None: none yet.
    """

    name: str
    policy_version: int
    policy: Policy | None
    pending_version: int
    pending_policy: Policy | None
    pending_through: str | None


@value
class PutResult:
    """The result of `put_namespace`. Its truth value is True if the policy was accepted.

    Attributes:
        accepted: False: existing names conflict with the policy, and nothing was changed.
        namespace: Its policies after the call.
        conflicts: The first 100.
        conflict_count: The number of all conflicts.
        request_id: Repeat the call with it to get the same result.
    """

    accepted: bool
    namespace: NamespaceState
    conflicts: tuple[PolicyConflict, ...]
    conflict_count: int
    request_id: bytes

    def __bool__(self) -> bool:
        return self.accepted


def policy_message(policy: Policy) -> namespaces_pb2.Policy:
    """Converts a policy to its message."""
    message = namespaces_pb2.Policy()
    fill_policy(message, policy)
    return message


def namespace_from(message: namespaces_pb2.Namespace) -> NamespaceState:
    """Converts a namespace and its policies."""
    pending = message.HasField("pending_policy")
    return NamespaceState(
        name=message.name,
        policy_version=message.policy_version,
        policy=policy_of(message.policy) if message.HasField("policy") else None,
        pending_version=message.pending_version,
        pending_policy=policy_of(message.pending_policy) if pending else None,
        pending_through=message.pending_through or None,
    )


def put_result_from(message: namespaces_pb2.PutNamespaceResponse, request_id: bytes) -> PutResult:
    """Converts the answer to a `PutNamespace` request."""
    return PutResult(
        accepted=message.accepted,
        namespace=namespace_from(message.namespace),
        conflicts=tuple(
            PolicyConflict(
                known_member(namespaces_pb2.PolicyConflict.Kind, conflict.kind, ConflictKind.OTHER),
                conflict.name,
                conflict.other,
                conflict.message,
            )
            for conflict in message.conflicts
        ),
        conflict_count=message.conflict_count,
        request_id=request_id,
    )
