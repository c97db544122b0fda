"""Keeps the reserved words of a namespace when a policy is set without an expected version.

The usual story. Staff reserve "acme", and rename its squatter. The next deployment sets the policy
of its file again, which lacks that word. The squatter must not get the name back.

The state machine can only replace a whole policy. So the node proposes an *attempt*: the caller's
policy with the present words, in place of exactly the version that has those words. If staff
reserve another word in between, the attempt is refused as stale, and the node makes the next one.

The state machine remembers one command for each request id, so each attempt needs its own id. That
id has three parts: a hash of the caller's id, the fingerprint of the caller's request, and the
version. So one scan finds the attempts of a retry, however the words have changed since. Two nodes
that get copies of one request at the same version propose the same command.

Invariants: an attempt removes no word. At most one attempt of a request sets the policy.
"""

from __future__ import annotations

from hashlib import blake2b

from msgspec.structs import replace

from namestore.errors import InvalidRequest
from namestore.policy import with_words_of
from namestore.server.core import keys
from namestore.server.core.commands import PutNamespace
from namestore.server.core.idempotency import decode_remembered, fingerprint_of_command
from namestore.server.core.queries import decided_before
from namestore.server.core.values import (
    Outcome,
    StoredNamespace,
    Verdict,
    decode_policy,
    encode_policy,
)
from namestore.server.service.policy_check import compile_policy
from namestore.server.storage.interfaces import StateView


def next_attempt(asked: PutNamespace, space: StoredNamespace) -> PutNamespace:
    """Returns the command that sets a policy, and keeps the words of `space`. Runs in a thread.

    Raises:
        InvalidRequest: The policy cannot have those words. For example, the list would be too long.
    """
    try:
        wanted = with_words_of(decode_policy(space.policy), decode_policy(asked.policy))
        policy = encode_policy(wanted)
        if policy not in (space.policy, asked.policy):
            compile_policy(policy)
    except InvalidRequest as error:
        raise InvalidRequest(
            f"{error.message}. That includes the present reserved words, which stay; to replace "
            f"them, give the expected version {space.version}",
            field="policy.reserved",
        ) from error
    request_id = (
        start_of_attempt_ids(asked.request_id, asked.namespace)
        + fingerprint_of_command(asked)
        + keys.number(space.version)
    )
    return replace(asked, request_id=request_id, policy=policy, expected_version=space.version)


def start_of_attempt_ids(request_id: bytes, namespace: str) -> bytes:
    """Returns the bytes with which the ids of all attempts for a caller's request id begin."""
    return blake2b(keys.scoped_id(request_id, namespace), digest_size=16).digest()


def earlier_outcome(view: StateView, asked: PutNamespace) -> Outcome | None:
    """Returns the outcome of a request that was decided before, itself or through an attempt."""
    (outcome,) = decided_before(view, asked)
    if outcome is not None:
        return outcome
    prefix = keys.OUTCOME_PREFIX + start_of_attempt_ids(asked.request_id, asked.namespace)
    of_same_request = prefix + fingerprint_of_command(asked)
    for key, data in view.scan(prefix, prefix):
        if not key.startswith(of_same_request):
            return Outcome(Verdict.REQUEST_ID_REUSED, view.meta.revision)
        outcome = decode_remembered(data).outcome
        if outcome.verdict is not Verdict.STALE_FENCE:
            return outcome
    return None
