"""Decides whether a table that subscribes to another database can be protected."""

from __future__ import annotations

from namestore.client.sync_client import NameStore


def problem(names: NameStore, namespace: str, home: str | None) -> str:
    """Returns what a subscribing table lacks, or the empty text. Raises the registry's errors."""
    start = "the table subscribes to another database, but"
    if not home:
        return f"{start} has no home; drop the subscription, or run protect with --home"
    policy = names.get_namespace(namespace).policy
    # A replica that still has a deleted row would refuse the next row with its name, and stop.
    if policy is None or not policy.hold_back.minimum_s:
        return (
            f"{start} the namespace {namespace} can free a name at once; drop the subscription, "
            "or set a policy with a hold-back that is longer than any lag"
        )
    return ""
