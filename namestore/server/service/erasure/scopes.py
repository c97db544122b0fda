"""Finds the past of a person's deleted posts, for the node that searches an erasure.

Alice is the owner "a1". Her post has the name post:a1/my-divorce, whose *scope* is a1. But the
owner of that name is the post, "p7", so erasing a1 alone would leave the title in the history.

The state machine knows no scopes. So for each key with such names, the node adds a step that lists
them. A log of format 1 lacks that step; see `steps`.

The steps also end the hold-backs of these names, because a hold-back contains the title. It would
only keep strangers out, and a stranger writes no posts in Alice's scope.

If Alice is the owner eu.users.17, the scope 17 is only *possible*: it may be that of a project. Its
deleted posts are not erased, but they make the erasure incomplete, unless the caller *keeps* it.
The same goes for the scope ann of the owner Ann, where a policy puts whole names into lower case.

Invariants: these steps release no held name. A name outside the scopes loses only its links to the
erased posts. A post that still exists keeps its past; see `posts`.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Set

from namestore.policy import Profile
from namestore.server.core import keys
from namestore.server.core.commands import Erase
from namestore.server.core.erasure import renames_in
from namestore.server.core.queries import View, namespace_state, redirected
from namestore.server.core.values import (
    decode_chunk,
    decode_held_back,
    decode_policy,
    decode_record,
)
from namestore.server.service.erasure.histories import OwnedName
from namestore.server.service.erasure.person import ErasedPerson
from namestore.server.service.erasure.posts import Post, ScopedPosts
from namestore.server.service.erasure.rows import used_prefixes, with_prefixes
from namestore.server.service.erasure.steps import steps_for_names

# The kinds of keys whose first byte is followed by a name.
_KINDS_BY_NAME = (keys.NAME_PREFIX, keys.HOLDING_PREFIX, keys.HELD_BACK_PREFIX)


class ErasedScopes:
    """The scopes of one erasure, in one view of the state.

    Args:
        view: The state.
        person: The erasure.
        format_: The format of the log, which decides what the steps can say.
    """

    def __init__(self, view: View, person: ErasedPerson, format_: int) -> None:
        self._view = view
        self._person = person
        self.format = format_
        self._possible: dict[str, Set[str]] = {}
        self._posts = ScopedPosts(view)
        # The names of deleted posts in a history or the feed, or in a possible scope's hold-backs.
        self._shown: set[OwnedName] = set()

    def author_of(self, name: str) -> str | None:
        """Returns the erased owner in whose scope a name is, or None if it is in no such scope."""
        namespace, scope = _namespace_and_scope(name)
        if f"{namespace}:{scope}" in self._person.given_scopes:
            return self._person.first_owner
        return self._person.own_scopes.get(scope) if self._person.covers(namespace) else None

    def may_cover(self, name: str) -> bool:
        """Whether a name is in one of the scopes, or in a possible one that is not kept."""
        namespace, scope = _namespace_and_scope(name)
        is_kept = f"{namespace}:{scope}" in self._person.kept_scopes
        if scope and not is_kept and scope in self._possible_in(namespace):
            return True
        return self.author_of(name) is not None

    def past_in(
        self, key: bytes, value: bytes, found: Collection[tuple[str, str | None]]
    ) -> set[OwnedName]:
        """Returns the names of other owners in a key that are, or may be, in the scopes.

        `found` has the key's own names. This adds those to which its renames lead.
        """
        return {
            (name, owner)
            for name, owner in (*found, *self._other_ends(key, value))
            if owner is not None and not self._person.owns(name, owner) and self.may_cover(name)
        }

    def steps_for(
        self, key: bytes, value: bytes, past: set[OwnedName]
    ) -> Iterator[tuple[str, Erase]]:
        """Yields the steps that remove the deleted posts of `past` from a key, with their author.

        It also notes these posts for `shown_posts`, even if no step removes them.
        """
        deleted = {(name, owner) for name, owner in past if self._posts.is_deleted(name, owner)}
        if key[:1] in (keys.HOLDING_PREFIX, keys.EVENTS_PREFIX):
            self._shown.update(deleted)
        by_author: dict[str, set[OwnedName]] = defaultdict(set)
        for name, owner in sorted(deleted):
            if (author := self.author_of(name)) is not None:
                by_author[author].add((name, owner))
            elif key[:1] == keys.HELD_BACK_PREFIX:  # naming the possible scope would end it
                self._shown.add((name, owner))
        for author, posts in by_author.items():
            last_step, row = self._person.last_steps[author], (key, value)
            for step in steps_for_names(last_step, row, posts, self.format, ends_hold_backs=True):
                yield author, step

    def shown_posts(self) -> Iterator[Post | None]:
        """Yields each deleted post that `steps_for` has noted.

        It also yields None after each name. If the search has led to no step, the past of these
        posts stays.
        """
        seen: set[Post] = set()
        for name, owner in sorted(self._shown):
            posts = self._posts.of(name, owner) - seen
            seen |= posts
            for post in sorted(posts):
                yield post._replace(name=name)  # its last name may be outside the scopes
            yield None

    def held_names(self) -> Iterator[tuple[str, str] | None]:
        """Yields each held name in a scope that is not kept, after its scope.

        It also yields None now and then.
        """
        prefixes = set(self._person.given_scopes)
        for key, _ in self._view.scan(keys.NAME_COUNT_PREFIX, keys.NAME_COUNT_PREFIX):
            namespace = key[1:].decode()
            if self._person.covers(namespace):
                prefixes.update(f"{namespace}:{scope}" for scope in self._person.own_scopes)
            yield None
        starts = map(keys.name_key, prefixes - self._person.kept_scopes)
        for row in with_prefixes(self._view, starts):
            record = decode_record(row[1]) if row else None
            if record is None or record.has_expired(self._view.meta.time_ms):
                yield None
            else:
                yield ":".join(_namespace_and_scope(record.name)), record.name

    def is_empty(self, scope: str) -> bool:
        """Whether a scope such as post:17/ has no name, no history and no hold-back."""
        starts = (kind + scope.encode() for kind in _KINDS_BY_NAME)
        return not any(any(self._view.scan(start, start)) for start in starts)

    def unsearched(self) -> Iterator[str | None]:
        """Yields the possible scopes that have names, a history or hold-backs, such as post:17/.

        They may repeat. It leaves out those that are kept, and yields None now and then.
        """
        if not (self._person.possible_scopes or self._person.folded_scopes):
            return
        starts = []
        for kind in _KINDS_BY_NAME:
            for namespace in _namespaces(self._view, kind):
                yield None
                for scope in self._possible_in(namespace):
                    prefix = f"{namespace}:{scope}"
                    if self.may_cover(prefix) and self.author_of(prefix) is None:
                        starts.append(kind + prefix.encode())
                    yield None
        for start in used_prefixes(self._view, starts):
            yield start[1:].decode() if start else None

    def _other_ends(self, key: bytes, value: bytes) -> Iterator[tuple[str, str | None]]:
        """Yields the name at the other end of each rename in a key, with its owner.

        A redirect that still leads to a living post is left out.
        """
        if key[:1] == keys.HELD_BACK_PREFIX:
            hold_back = decode_held_back(value)
            is_near = hold_back.redirect and self.may_cover(hold_back.redirect)
            if is_near and not redirected(self._view, key[1:].decode()):
                yield hold_back.redirect, hold_back.owner
        elif key[:1] == keys.EVENTS_PREFIX:
            for _, name, owner in renames_in(decode_chunk(value)):
                yield name, owner

    def _possible_in(self, namespace: str) -> Set[str]:
        """Returns the scopes of a namespace that may be the person's, or someone else's."""
        if not self._person.covers(namespace):
            return set()
        if namespace not in self._possible:
            policies = namespace_state(self._view, namespace)
            policy = decode_policy(policies.policy) if policies.version else None
            if policy is None or policy.scoped:  # without any policy, fields can still have a scope
                self._possible[namespace] = self._person.possible_scopes
            elif policy.profile is Profile.EXACT:  # 2024/report is only a path
                self._possible[namespace] = set()
            else:  # the policy has stored Ann/cats as ann/cats
                self._possible[namespace] = self._person.folded_scopes
        return self._possible[namespace]


def _namespace_and_scope(name: str) -> tuple[str, str]:
    """Returns ("post", "a1/") for post:a1/cats. A name without a slash has the scope ""."""
    namespace, _, local_part = name.partition(":")
    return namespace, local_part[: local_part.find("/") + 1]


def _namespaces(view: View, kind: bytes) -> Iterator[str]:
    """Yields the namespaces that have keys of a kind whose first byte is followed by a name."""
    start = kind
    while first := next(iter(view.scan(start, kind)), None):
        namespace = first[0][1:].partition(b":")[0]
        yield namespace.decode()
        start = kind + namespace + b";"  # the next namespace: ";" sorts just after ":"
