"""Refuses a new reserved word that would leave the intended name open.

Staff paste `/acme` or `acme, billing` from a list, or write `user:acme`. The policy would reserve
exactly that text, which no user can register anyway, and acme would stay free.

Invariants: a word that the namespace has already always passes, so a stored policy can be edited.
So does the name of a present holder, because staff must be able to take any name away. A word is
reserved in a whole exclusion group, so both also hold for the words and names of that group.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from namestore.api.names import shown
from namestore.api.word_marks import has_mark_of_list
from namestore.errors import InvalidRequest
from namestore.policy import Policy, Profile
from namestore.server.core.commands import PutNamespace
from namestore.server.core.queries import lookup, namespace_state, namespaces
from namestore.server.core.values import decode_policy
from namestore.server.policy.check import with_forbidden_characters, without_wildcards
from namestore.server.policy.judge import Judge
from namestore.server.policy.reserved import path_breaker
from namestore.server.service.policy_check import canonical_name, compiled, rulebook
from namestore.server.storage.interfaces import StateView

_IN_NO_ADDRESS = re.compile(r'[\s,;:"<\[\]]')


def check_new_words(view: StateView, command: PutNamespace) -> None:
    """Raises `InvalidRequest` for the first such word. Runs in a thread."""
    restored = view.meta.restored
    if restored is not None and restored.is_closed:
        # The registry has lost data, so it cannot know which words are new. A rebuild must be able
        # to set the former policy again, whatever words that has.
        return
    policy = decode_policy(command.policy)
    present = decode_policy(namespace_state(view, command.namespace).policy)
    if set(policy.reserved) <= set(present.reserved):
        return
    group = _members(view, policy.exclusion_group) | {command.namespace: present}
    known = {word for member in group.values() for word in member.reserved}
    new_words = [word for word in policy.reserved if word not in known]
    for word, problem in _problems(policy, new_words, group):
        if not any(_matches_holder(view, namespace, word, policy) for namespace in group):
            raise InvalidRequest(
                f"policy.reserved: {shown(word)} {problem}, and would leave the intended name "
                "free; give each word by itself, as a user would write the name",
                field="policy.reserved",
            )


def _members(view: StateView, group: str) -> dict[str, Policy]:
    """Returns the policy of each namespace in an exclusion group."""
    if not group:
        return {}
    policies = {name: decode_policy(space.policy) for name, space in namespaces(view, "")}
    return {name: policy for name, policy in policies.items() if policy.exclusion_group == group}


def _problems(
    policy: Policy, words: Sequence[str], group: Mapping[str, Policy]
) -> Iterator[tuple[str, str]]:
    """Yields the words that look like mistakes, each with the reason."""
    prefixes = tuple(f"{namespace}:" for namespace in group)
    for word in words:
        if word.lower().startswith(prefixes):
            yield word, "begins with its namespace"
        # The pattern "* " means its space: it refuses the names that end with one.
        elif word != word.strip() and without_wildcards(word).strip():
            yield word, "has spaces around it"
    if policy.scoped:
        for word in _forbidden(policy, [word for word in words if "/" in word.strip("/")]):
            yield word, "has a scope"
    # Where names can have the punctuation, as paths do, `/admin` means what it says.
    for word in _forbidden(policy, list(filter(has_mark_of_list, words))):
        yield word, "has the punctuation of a list"


def _forbidden(policy: Policy, words: Sequence[str]) -> list[str]:
    """Returns the words with a character that the policy allows in no new name."""
    if not words:
        return []
    if policy.profile is Profile.EMAIL:
        return list(filter(_IN_NO_ADDRESS.search, words))
    found = with_forbidden_characters(policy, words)
    if policy.reserved_shipped:
        found += [word for word in words if path_breaker(without_wildcards(word))]
    return found


def _matches_holder(view: StateView, namespace: str, word: str, policy: Policy) -> bool:
    """Whether a word is a name that someone holds, and `policy` would reserve that name with it."""
    space = namespace_state(view, namespace)
    for encoded in filter(None, (space.policy, space.pending)):
        compiled(encoded)  # `rulebook` uses only cached policies
    name = f"{namespace}:{word}"
    (record,) = lookup(view, [canonical_name(rulebook(view, [name]), name)])
    if record is None:
        return False
    # post:ann/hello may be held, but words are compared without the scope.
    judge = Judge(replace(policy, reserved=(word,), reserved_shipped=False))
    return judge.reserves(record.name.partition(":")[2], with_shipped=False)
