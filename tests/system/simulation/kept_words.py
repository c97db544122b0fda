"""Checks the commands with which nodes keep a namespace's words, and add those of its group."""

from dataclasses import replace

from namestore.policy import NO_POLICY
from namestore.server.core.commands import PutNamespace
from namestore.server.core.values import decode_policy
from namestore.server.rpc.write_requests import put_command
from namestore.server.service.kept_words import start_of_attempt_ids
from namestore.v1 import namespaces_pb2 as ns
from tests.system.simulation.names_model import Asked, Decided, Ledger
from tests.system.simulation.watch import Violation


def merge_attempts(ledger: Ledger, asked: list[Asked]) -> None:
    """Files the attempt that has set a policy under its caller's id, as the caller has sent it.

    A stale attempt has no effect, so it is dropped. Raises `Violation` if a request has set its
    policy twice, or with other words than its own, the present ones, and those of a group it joins.
    """
    direct = dict(ledger.decided)
    for each in asked:
        request = each.request
        if not isinstance(request, ns.PutNamespaceRequest):
            continue
        sent = put_command(request)
        if sent.request_id in direct and sent.expected_version is not None:
            _check_words(ledger, sent, direct[sent.request_id])
        start = start_of_attempt_ids(sent.request_id, sent.namespace)
        for attempt_id in [known for known in ledger.decided if known.startswith(start)]:
            attempt = ledger.decided.pop(attempt_id)
            if attempt.answers[0].verdict == "STALE_FENCE":
                continue
            if sent.request_id in ledger.decided:
                raise Violation("asked for", f"{sent} was applied twice")
            _check_words(ledger, sent, attempt)
            ledger.decided[sent.request_id] = replace(attempt, command=sent)


def _check_words(ledger: Ledger, sent: PutNamespace, attempt: Decided) -> None:
    command, policy = attempt.command, decode_policy(sent.policy)
    if command.expected_version is None or sent.expected_version not in (
        None,
        command.expected_version,
    ):
        raise Violation("asked for", f"the log has {command} instead of {sent}")
    replaced = [
        (since, space.policy)
        for since, space in ledger.spaces.get(command.namespace, ())
        if space.policy and space.version == command.expected_version
    ]
    since, present = replaced[0] if replaced else (0, NO_POLICY)
    words = {*policy.reserved, *(present.reserved if sent.expected_version is None else ())}
    of_group: list[set[str]] = [set()]
    if policy.exclusion_group not in ("", present.exclusion_group):
        # The node has read the group while the replaced policy was in force.
        changes = {at for states in ledger.spaces.values() for at, _ in states}
        revisions = {since, *(at for at in changes if since < at <= attempt.answers[0].revision)}
        of_group = [
            _words_of(ledger, policy.exclusion_group, sent.namespace, at) for at in revisions
        ]
    wanted = [replace(policy, reserved=words | given) for given in of_group]
    if decode_policy(command.policy) not in wanted:
        raise Violation("asked for", f"the log has {command} instead of one of {wanted}")


def _words_of(ledger: Ledger, group: str, newcomer: str, revision: int) -> set[str]:
    """Returns the words of the other members of an exclusion group at a revision."""
    spaces = [ledger.space(name, revision) for name in ledger.spaces if name != newcomer]
    policies = [policy for space in spaces for policy in (space.policy, space.pending) if policy]
    return {word for each in policies if each.exclusion_group == group for word in each.reserved}
