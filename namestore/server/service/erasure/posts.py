"""Tells the names of living posts from those of deleted ones, for an erasure.

The owner "blog" has written two posts in Alice's scope. It has deleted post:a1/my-divorce, and
renamed post:a1/draft to post:a1/cats. Both old names are free and have the same owner, but only the
first may lose its past.

The registry has no id for a post. But the history says how each holding ended, so a post can be
followed through its renames and hand-overs. A rename without a redirect is stored as a release, so
that no link remains. Its old name therefore counts as a deleted post.
"""

import sys
from functools import cache, partial
from typing import NamedTuple

from namestore.server.core import keys
from namestore.server.core.queries import View, history, records, redirected, renames
from namestore.server.core.values import StoredEventKind, StoredHolding, decode_held_back


class Post(NamedTuple):
    """Identifies a post by its last holding.

    Attributes:
        name: The name of that holding.
        create_revision: Its `create_revision`; 0 if the history no longer has it.
        is_held: Whether the holding goes on.
    """

    name: str
    create_revision: int = 0
    is_held: bool = False


class ScopedPosts:
    """The scoped posts in one view of the state."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._history = cache(partial(history, view, count=sys.maxsize))
        self._in_use: dict[str, set[tuple[str, str | None]]] = {}
        # The post of each holding that was followed, by its name and its `end_revision`.
        self._posts: dict[tuple[str, int], Post] = {}

    def is_deleted(self, name: str, owner: str) -> bool:
        """Whether a scoped name belongs to no living post of this owner.

        A post that has left the scope keeps only the names that redirect to it.
        """
        scope = name.partition("/")[0] + "/"
        in_use = self._names_in_use(scope)
        if not in_use:  # the usual case, which needs no history: all posts are deleted
            return True
        if (name, owner) in in_use:
            return False
        posts = self.of(name, owner)
        return not any(post.is_held and post.name.startswith(scope) for post in posts)

    def of(self, name: str, owner: str) -> set[Post]:
        """Returns the posts that have had a name under this owner."""
        holdings = [each for each in self._history(name) if each.owner == owner]
        return {self._followed(name, each) for each in holdings} or {Post(name)}

    def _names_in_use(self, scope: str) -> set[tuple[str, str | None]]:
        """Returns the names in a scope that are held or redirect, each with its owner."""
        if scope not in self._in_use:
            in_use = self._in_use[scope] = set()
            for record in records(self._view, scope):
                in_use.update((record.name, row.owner) for row in record.rows)
            start = keys.held_back_key(scope)
            for key, value in self._view.scan(start, start):
                name, hold_back = key[1:].decode(), decode_held_back(value)
                if hold_back.redirect and redirected(self._view, name):
                    in_use.add((name, hold_back.owner))
        return self._in_use[scope]

    def _followed(self, name: str, holding: StoredHolding) -> Post:
        """Follows a holding through its renames and hand-overs, and each of those only once."""
        passed = []
        while (key := (name, holding.end_revision)) not in self._posts:
            if following := self._following(name, holding):
                passed.append(key)
                name, holding = following
            else:
                is_held = holding.end_kind is None
                self._posts[key] = Post(name, holding.create_revision, is_held)
        self._posts |= dict.fromkeys(passed, self._posts[key])
        return self._posts[key]

    def _following(self, name: str, ended: StoredHolding) -> tuple[str, StoredHolding] | None:
        """Returns the name and the holding with which a post went on, if it did."""
        if ended.end_kind is StoredEventKind.RENAMED_AWAY:
            ((_, _, name),) = renames(self._view, [ended])
        elif ended.end_kind is not StoredEventKind.HANDED_OVER:
            return None
        for holding in self._history(name):
            ends_later = holding.end_kind is None or holding.end_revision > ended.end_revision
            # The two events of a rename are consecutive, so a later holding is another post.
            if ends_later and holding.create_revision <= ended.end_revision + 1:
                return name, holding
        return None
