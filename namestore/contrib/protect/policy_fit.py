"""Checks that a column fits its namespace, before `protect` installs anything.

The operator protects posts.slug, and forgets --scope-column, or mistypes --namespace. The triggers
would then refuse every post, or claim its name in the wrong namespace.

Invariant: the advice never replaces an existing policy. Other columns and programs depend on that
policy. If --namespace is the mistake, a milder policy would free the reserved words of strangers.
"""

from collections.abc import Sequence
from contextlib import suppress
from difflib import get_close_matches
from typing import NamedTuple

from namestore.api.names import counted, shown
from namestore.api.refusals import Refusal
from namestore.client.sync_client import NameStore
from namestore.contrib.protect.columns import Rule
from namestore.errors import ConfigError, PermissionDenied
from namestore.policy import Policy

# The refusals that depend only on the name itself, and not on other names.
_REFUSALS_BY_POLICY = (Refusal.INVALID_BY_POLICY, Refusal.RESERVED_WORD)


class Misfit(NamedTuple):
    """A reason not to protect a column under the present policy.

    Attributes:
        problem: What will go wrong, and what to do.
        unless: The case in which the operator is right, as a clause that begins with "If".
    """

    problem: str
    unless: str


def check_namespace(names: NameStore, rule: Rule) -> None:
    """Raises `ConfigError` if the namespace of `rule` has neither a policy nor a name.

    The database eu is protected in the namespace user, and the operator types users for us. Both
    databases could then have an alice. A namespace that has names needs no policy, because it may
    belong to a running site.
    """
    namespace = rule.namespace
    if next(names.list(f"{namespace}:"), None) is not None:
        return
    state = names.get_namespace(namespace)
    if state.policy_version or state.pending_version:
        return
    known = ""
    with suppress(PermissionDenied):
        others = [each.name for each in names.list_namespaces()]
        if closest := get_close_matches(namespace, others, n=1):
            known = f"Did you mean --namespace {closest[0]}? "
    if rule.scope_column:
        example = f"For slugs: namestore-cli namespace set {namespace} --preset slug --scoped"
    else:
        example = f"For usernames: namestore-cli namespace set {namespace} --profile username"
    raise ConfigError(
        f"nothing was changed, because the namespace {namespace} has neither a policy nor a name. "
        f"{known}All databases must give the same namespace. If this one is new, first give it a "
        f"policy; --profile exact compares names as they are written. {example}"
    )


def misfit(names: NameStore, rule: Rule, sample: Sequence[str]) -> Misfit | None:
    """Returns why a column does not fit the policy of its namespace, or None if it fits.

    `sample` has some of the column's existing names, with their namespace and scope. They show what
    kind of names the application will write.
    """
    namespace = rule.namespace
    policy = _policy_of(names, namespace)
    if policy and policy.scoped and not rule.scope_column and not _are_paths(sample):
        return Misfit(
            f"the policy of {namespace} is scoped, so it refuses each value of {rule.column} that "
            "lacks a scope. Check --namespace, or give --scope-column with the column that has "
            "the scope, such as the author's id",
            unless="If the values will be whole paths, such as ann/hello",
        )
    if policy and not policy.scoped and rule.scope_column:
        return Misfit(
            f"the policy of {namespace} has no scopes, so it judges the scope as a part of the "
            "name, and an erasure does not find the names in its author's scope. Check "
            f"--namespace. If all its names have a scope, set scoped = true: {_to_edit(namespace)}",
            unless="If the namespace also needs names without a scope",
        )
    results = names.check_many(sample) if sample else []
    refused = [each for each in results if each.refusal in _REFUSALS_BY_POLICY]
    if len(refused) <= len(sample) / 2:
        return None
    return Misfit(
        f"sign-ups will fail: the policy of {namespace} refuses {len(refused):,} of "
        f"{counted(len(sample), 'existing name')} tried, such as {shown(refused[0].name)}. "
        f"{refused[0].message} Check --namespace. If it is right, allow the application's names: "
        f"{_to_edit(namespace)}",
        unless="If new names will follow the present policy",
    )


def _policy_of(names: NameStore, namespace: str) -> Policy | None:
    """Returns the policy that will judge the writes. None: there is none, or no right to read."""
    try:
        state = names.get_namespace(namespace)
    except PermissionDenied:
        return None
    return state.pending_policy or state.policy


def _are_paths(sample: Sequence[str]) -> bool:
    """Returns True if the sample has names, and at least half of them have a slash."""
    paths = [name for name in sample if "/" in name]
    return bool(paths) and len(paths) >= len(sample) / 2


def _to_edit(namespace: str) -> str:
    return (
        f"save the output of 'namestore-cli namespace get {namespace}', edit it, and set it with "
        "--policy"
    )
