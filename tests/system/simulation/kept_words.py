"""Checks the commands with which nodes keep the reserved words of a namespace."""

from __future__ import annotations

from dataclasses import replace

from namestore.policy import NO_POLICY
from namestore.server.core.values import decode_policy
from namestore.server.rpc.requests import put_command
from namestore.server.service.kept_words import start_of_attempt_ids
from namestore.v1 import namespaces_pb2 as ns
from tests.system.simulation.names_model import Asked, Decided, Ledger
from tests.system.simulation.watch import Violation


def merge_attempts(ledger: Ledger, asked: list[Asked]) -> None:
    """Files the attempt that has set a policy under its caller's id, as the caller has sent it.

    A stale attempt has no effect, and no caller hears of it, so it is dropped. Raises `Violation`
    if a request has set its policy twice, or with other words than its own and the present ones.
    """
    for each in asked:
        request = each.request
        if not isinstance(request, ns.PutNamespaceRequest) or request.HasField("expected_version"):
            continue
        sent = put_command(request)
        start = start_of_attempt_ids(sent.request_id, sent.namespace)
        for attempt_id in [known for known in ledger.decided if known.startswith(start)]:
            attempt = ledger.decided.pop(attempt_id)
            if attempt.answers[0].verdict == "STALE_FENCE":
                continue
            if sent.request_id in ledger.decided:
                raise Violation("asked for", f"{sent} was applied twice")
            _check_words(ledger, sent.policy, attempt)
            ledger.decided[sent.request_id] = replace(attempt, command=sent)


def _check_words(ledger: Ledger, sent_policy: bytes, attempt: Decided) -> None:
    command, policy = attempt.command, decode_policy(sent_policy)
    replaced = [
        space.policy
        for _, space in ledger.spaces.get(command.namespace, ())
        if space.version == command.expected_version
    ]
    present = next(filter(None, replaced), NO_POLICY)
    wanted = replace(policy, reserved={*policy.reserved, *present.reserved})
    if command.expected_version is None or decode_policy(command.policy) != wanted:
        raise Violation("asked for", f"the log has {command} instead of {wanted}")
