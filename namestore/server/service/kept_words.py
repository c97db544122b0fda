"""Adds to a policy the reserved words that it must not lose: the namespace's, and its group's.

The usual story. Staff reserve "acme", and rename its squatter. The next deployment sets the policy
of its file again, which lacks that word. The squatter must not get the name back. So the
present words stay, unless the caller gives an expected version. Nor must the squatter get org:acme
when `org` *joins* the exclusion group later. So `org` then gets the words of the group's members,
with or without an expected version.

The state machine can only replace a whole policy. So the node proposes an *attempt*: the caller's
policy with the present words, in place of exactly the version that has those words. If staff
reserve another word in between, the attempt is refused as stale, and the node makes the next one.

The state machine remembers one command for each request id, so each attempt needs its own id. That
id has three parts: a hash of the caller's id, the fingerprint of the caller's request, and the
version. So one scan finds the attempts of a retry, however the words have changed since. Two nodes
that get copies of one request at the same version use the same id.

Invariants: without an expected version, an attempt removes no word. At most one attempt of a
request sets the policy.
"""

import dataclasses
from collections.abc import Collection
from contextlib import suppress
from hashlib import blake2b

from msgspec.structs import replace

from namestore.errors import InvalidRequest
from namestore.policy import Policy, Profile
from namestore.server.core import keys
from namestore.server.core.commands import PutNamespace
from namestore.server.core.idempotency import decode_remembered, fingerprint_of_command
from namestore.server.core.queries import decided_before, namespaces
from namestore.server.core.values import (
    Outcome,
    StoredNamespace,
    Verdict,
    decode_policy,
    encode_policy,
)
from namestore.server.policy.profiles import email_form
from namestore.server.policy.reserved import ReservedAddresses
from namestore.server.service.policy_check import compile_policy
from namestore.server.storage.interfaces import StateView


def next_attempt(view: StateView, asked: PutNamespace, space: StoredNamespace) -> PutNamespace:
    """Returns the command that sets a policy with all its words. Runs in a thread.

    That is `asked` itself if it has an expected version, unless it joins an exclusion group.

    Raises:
        InvalidRequest: The policy cannot have those words. For example, the list would be too long.
    """
    present, wanted = decode_policy(space.policy), decode_policy(asked.policy)
    joins = wanted.exclusion_group not in ("", present.exclusion_group)
    if asked.expected_version is None:
        wanted = _with_words(
            wanted,
            present.reserved,
            "the present reserved words, which stay; to replace them, give the expected version "
            f"{space.version}",
        )
    elif not joins or asked.expected_version != space.version:
        return asked
    if joins:
        wanted = _with_words(
            wanted,
            _words_of_group(view, asked.namespace, wanted),
            "the reserved words of the exclusion group, which a new member gets; first remove "
            "words here or in the other members",
        )
    policy = encode_policy(wanted)
    request_id = (
        start_of_attempt_ids(asked.request_id, asked.namespace)
        + fingerprint_of_command(asked)
        + keys.number(space.version)
    )
    return replace(asked, request_id=request_id, policy=policy, expected_version=space.version)


def _with_words(policy: Policy, words: Collection[str], explanation: str) -> Policy:
    """Returns a policy with further words, or raises `InvalidRequest` with the explanation."""
    if set(words) <= set(policy.reserved):
        return policy
    try:
        policy = dataclasses.replace(policy, reserved=(*policy.reserved, *words))
        compile_policy(encode_policy(policy))
    except InvalidRequest as error:
        message = f"{error.message}. That includes {explanation}"
        raise InvalidRequest(message, field="policy.reserved") from error
    return policy


def _words_of_group(view: StateView, namespace: str, policy: Policy) -> set[str]:
    """Returns the words that a namespace gets from the exclusion group that `policy` joins."""
    words: set[str] = set()
    for name, space in namespaces(view, ""):
        for member in map(decode_policy, (space.policy, space.pending)):
            if name != namespace and member.exclusion_group == policy.exclusion_group:
                words.update(member.reserved)
    return {word for word in words if can_have(policy, word)}


def can_have(policy: Policy, word: str) -> bool:
    """Whether a member takes a word of its group. puma* must not refuse puma@a.example."""
    if policy.profile is not Profile.EMAIL:
        return True
    with suppress(InvalidRequest):
        ReservedAddresses([word], email_form(policy))
        return "@" in word
    return False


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
