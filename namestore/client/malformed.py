"""Refuses a new name whose local part no policy can allow, such as an empty one.

A node answers such a name with an error for the whole request. But visitors type local parts, so
the client gives the refusal that `check` gives, and a look-up finds nothing. A wrong namespace is
the programmer's mistake, and stays an error.
"""

from __future__ import annotations

import unicodedata

from namestore.api.names import LOCAL_PART_BYTES_MAX, normalized_name
from namestore.api.refusals import Refusal, malformed_message
from namestore.client.values import CheckResult, NoRecord, NotGranted, reason_from
from namestore.errors import InvalidName
from namestore.policy import details_in


def is_about_local_part(error: InvalidName) -> bool:
    """Returns True if the local part causes the error, and not the namespace or the type."""
    return "policy_reason" in error.metadata


def local_part_error(name: object) -> InvalidName | None:
    """Returns the error that every node would raise for the local part of a name, or None."""
    if not isinstance(name, str):
        return None
    try:
        normalized_name(name)
    except InvalidName as error:
        if is_about_local_part(error) and not _node_decides(name, error):
            return error
    return None


def _node_decides(name: str, error: InvalidName) -> bool:
    """A code point that is unassigned here may be assigned in the node's version of Unicode."""
    character = error.metadata.get("character")
    if not character or unicodedata.category(character) != "Cn":
        return False
    if len(name.partition(":")[2]) > LOCAL_PART_BYTES_MAX:
        return False
    return "Cs" not in map(unicodedata.category, name)  # a surrogate cannot be sent


def as_check_result(name: str, error: InvalidName) -> CheckResult:
    """Returns the answer of `check` for a malformed name."""
    return CheckResult(
        name,
        None,
        Refusal.INVALID_BY_POLICY,
        malformed_message(error),
        policy_reason=reason_from(error.metadata.get("policy_reason", "BAD_FORM")),
        policy_details=details_in(error.metadata),
    )


def as_not_granted(name: str, error: InvalidName, request_id: bytes) -> NotGranted:
    """Returns the answer of a write for a malformed name. It depends on no revision."""
    checked = as_check_result(name, error)
    return NotGranted(
        name,
        checked.refusal,
        NoRecord(),
        0,
        request_id,
        message=malformed_message(error),
        policy_reason=checked.policy_reason,
        policy_details=checked.policy_details,
    )
