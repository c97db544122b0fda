"""PutNamespace, IndexNames and AbandonPolicy: applies new policies to existing names.

Invariants: every name of a namespace was checked under the active policy, has the unique keys that
the policy requires, and is counted and indexed by owner if the policy says so. The same holds under
a pending policy for the names up to its cursor and for those registered since. A pending policy
either becomes active or is abandoned; the active one stays until then.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from namestore.core.commands import AbandonPolicy, IndexNames, PutNamespace
from namestore.core.conflicts import holder_in_way, look_alike
from namestore.core.lifecycle import holder, index
from namestore.core.limits import BATCH_REQUESTS_MAX
from namestore.core.policy import checks_alike
from namestore.core.transaction import Transaction
from namestore.core.values import (
    EventKind,
    NamespaceState,
    Outcome,
    Record,
    UniqueKey,
    Verdict,
    decode_policy,
    decode_terms,
)

# How many names one command may pass: those it lists, and as many that were checked when granted.
_WALK_MAX = 2 * BATCH_REQUESTS_MAX


def put_namespace(txn: Transaction, command: PutNamespace) -> Outcome:
    """Activates a policy, or begins its rollout if existing names must be checked."""
    namespace, space = command.namespace, txn.namespace(command.namespace)
    if space.version != command.expected_version:
        return Outcome(Verdict.STALE_FENCE, txn.revision)
    if space.pending_version and space.pending != command.policy:
        return Outcome(Verdict.POLICY_BUSY, txn.revision)
    if space.pending_version:  # a repeated request: join its rollout
        return Outcome(Verdict.POLICY_PENDING, space.pending_version)
    policy = decode_policy(command.policy)
    if checks_alike(decode_policy(space.policy), policy) or not txn.names_in(namespace):
        version = txn.add_event(EventKind.POLICY_ACTIVE, b"", namespace, command.by)
        txn.put_namespace(namespace, NamespaceState(version, command.policy))
        return Outcome(Verdict.POLICY_ACTIVE, txn.revision)
    keeps = command.keep_look_alikes
    version = txn.add_event(EventKind.POLICY_PENDING, b"", namespace, command.by, override=keeps)
    txn.put_namespace(
        namespace, NamespaceState(space.version, space.policy, version, command.policy, "", keeps)
    )
    return Outcome(Verdict.POLICY_PENDING, txn.revision)


def index_names(txn: Transaction, command: IndexNames) -> Outcome:
    """Continues the rollout with the next names. After the last name the policy becomes active."""
    namespace, space = command.namespace, txn.namespace(command.namespace)
    if space.pending_version != command.version:
        return Outcome(Verdict.STALE_FENCE, txn.revision)
    checked = dict(command.names)
    terms = decode_terms(space.pending)
    counts = terms.names_per_owner_max > 0
    cursor = space.cursor
    names = txn.names_after(namespace, cursor, _WALK_MAX)
    reached_end = len(names) < _WALK_MAX
    for name in names:
        record = holder(txn, name)
        # Names registered since were already checked under the pending policy.
        if record is not None and record.create_revision < space.pending_version:
            if name not in checked:
                reached_end = False
                break
            # Check only new keys. The name keeps its own even if a held-back name shares them.
            new_keys = [key for key in checked[name] if key not in record.keys]
            collision = collision_of(txn, name, new_keys, keep_look_alikes=space.keeps_look_alikes)
            if collision is not None:
                _abandon(txn, namespace, space)
                return collided(txn, record, collision)
            index(txn, record, checked[name], counted=counts, by_owner=terms.index_owners)
        cursor = name
    if reached_end:
        txn.put_namespace(namespace, NamespaceState(space.pending_version, space.pending))
        txn.add_event(EventKind.POLICY_ACTIVE, b"", namespace)
        return Outcome(Verdict.POLICY_ACTIVE, txn.revision)
    txn.put_namespace(namespace, replace(space, cursor=cursor))
    return Outcome(Verdict.POLICY_PENDING, txn.revision)


def abandon_policy(txn: Transaction, command: AbandonPolicy) -> Outcome:
    """Abandons a pending policy."""
    space = txn.namespace(command.namespace)
    if space.pending_version != command.version:
        return Outcome(Verdict.STALE_FENCE, txn.revision)
    _abandon(txn, command.namespace, space)
    return Outcome(Verdict.POLICY_ABANDONED, txn.revision)


def _abandon(txn: Transaction, namespace: str, space: NamespaceState) -> None:
    txn.put_namespace(namespace, NamespaceState(space.version, space.policy))
    txn.add_event(EventKind.POLICY_ABANDONED, b"", namespace)


def collision_of(
    txn: Transaction, name: str, new_keys: Sequence[UniqueKey], *, keep_look_alikes: bool
) -> Outcome | None:
    """The conflict that keeps an existing name from getting new unique keys, or None."""
    if keep_look_alikes:
        return holder_in_way(txn, name, new_keys)
    return look_alike(txn, name, None, new_keys)


def collided(txn: Transaction, record: Record, collision: Outcome) -> Outcome:
    """The outcome of a collision: the name that could not be indexed, and the one in its way."""
    in_way, other = record.name, collision.record
    if other is None:
        in_way, other = collision.in_way, record
    return Outcome(Verdict.POLICY_ABANDONED, txn.revision, other, collision.until_ms, in_way)
