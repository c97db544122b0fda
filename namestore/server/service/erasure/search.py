"""Searches a view of the state for the keys that the steps of an erasure must change.

No index leads from an owner to its past, so the search reads all of the past. `core/erasure.py` has
the steps. `scopes` adds those for the person's deleted posts, and `unconfirmed` those for the
failed sign-ups and the reservations of the person's names.

Invariants: a refusal comes before the first key, so it changes nothing. The cost grows with the
state plus the number of owners, not with their product.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import batched, chain
from typing import NamedTuple

from namestore.server.core import keys
from namestore.server.core.commands import Erase
from namestore.server.core.erasure import PAST_PREFIXES, names_and_owners
from namestore.server.core.queries import View, namespaces, shared_records
from namestore.server.core.values import Record, decode_record
from namestore.server.service.erasure.histories import (
    OwnedName,
    had_by_others,
    own_names,
    past_holdings,
)
from namestore.server.service.erasure.person import ErasedPerson
from namestore.server.service.erasure.refusals import (
    refuse_earlier_owner,
    refuse_name_of_row,
    refuse_pending_names,
)
from namestore.server.service.erasure.rows import ROWS_AT_ONCE, Row, containing, with_prefixes
from namestore.server.service.erasure.scopes import ErasedScopes
from namestore.server.service.erasure.unconfirmed import unconfirmed_steps

# How many keys are read in one call to the store.
_KEYS_AT_ONCE = 128


class Found(NamedTuple):
    """Work for one of the erased owners: a key with its data, or a whole step for other owners.

    Attributes:
        is_shared: The key is that of a name which the row of another person keeps.
        is_for_post: The step is for a post in the owner's scope, so it does not prove that the
            owner exists.
    """

    owner: str
    work: bytes | Erase
    is_shared: bool = False
    is_for_post: bool = False


@dataclass(slots=True)
class SearchedFeed:
    """How far the earlier searches of one erasure have read the feed, which is most of the past.

    A stored chunk of events can lose data, but never gains any. So a later search reads only the
    new chunks, and those that have mentioned the owners or their scopes. It needs the latter even
    if no step has changed them: a post may have been deleted since, and the answer counts what
    stays.

    Attributes:
        revision: The revision up to which the feed was read.
        mentions: The keys of the chunks that have mentioned the owners or their scopes.
    """

    revision: int = 0
    mentions: set[bytes] = field(default_factory=set)

    def rest(self, view: View) -> Iterator[Row]:
        """Returns the key and the value of each chunk that a search must read."""
        first_unread = keys.events_key(self.revision + 1)
        # A search that was interrupted may have noted later chunks, which the scan reads anyway.
        again = sorted(key for key in self.mentions if key < first_unread)
        unread = view.scan(first_unread, keys.EVENTS_PREFIX)
        return chain(_stored(view, again, ROWS_AT_ONCE), unread)


def _stored(view: View, state_keys: Sequence[bytes], at_once: int) -> Iterator[Row]:
    """Yields the key and the value of each of these keys that the state has."""
    for some in batched(state_keys, at_once, strict=False):
        for key, value in zip(some, view.get_many(some), strict=True):
            if value is not None:
                yield key, value


def search(
    view: View, person: ErasedPerson, scopes: ErasedScopes, feed: SearchedFeed
) -> Iterator[Found | None]:
    """Yields the work for the next steps of an erasure.

    It also yields None as it reads keys that it does not select, which gives the caller a chance to
    pause a long search.

    As long as the owners hold or share names, only the work for those names is yielded. Releasing
    the names writes new hold-backs and events, so the past is left to a later search.

    Raises:
        ChangeUnderWay: An owner, or a name in the scopes, is involved in a claim that is not
            settled.
        BelongsToRow: A row of an owner has a name, and `row_is_gone` is false.
        InvalidRequest: The request may lack one of the owners; see `refuse_earlier_owner`.
    """
    yield from refuse_pending_names(view, person, scopes)

    # All names are checked before the first is released, so that a refusal changes nothing.
    found: set[OwnedName] = set()
    shared = set()
    for record in _search_names(view, person):
        if record is not None:
            for owner in _owners_of(record, person):
                if not person.row_is_gone:
                    refuse_name_of_row(person, record, owner)
                found.add((record.name, owner))
                if any(row.owner not in person.last_steps for row in record.rows):
                    shared.add(record.name)
        yield None
    held = sorted(found)
    if not feed.revision:  # otherwise an earlier search has checked this, and has erased the past
        yield from refuse_earlier_owner(view, person, held)
    if not held:
        yield from search_past(view, person, scopes, feed)
        return
    if (yield from had_by_others(view, (name for name, _ in held), person.named_owners)):
        # A step for an unconfirmed holding also erases the person's events in its chunk, and with
        # them the way to a former name. So the former names cannot wait for the next search.
        holdings = yield from past_holdings(view, person)
        past_names = yield from own_names(holdings, person)
        yield from _search_unconfirmed(view, person, [*past_names, *held], scopes.format)
    yield from (Found(owner, keys.name_key(name), name in shared) for name, owner in held)


def _search_names(view: View, person: ErasedPerson) -> Iterator[Record | None]:
    """Yields all records that the owners hold or share, some of others, and None now and then.

    A record can come twice.
    """
    indexed = {name for name, policies in namespaces(view) if policies.in_force.index_owners}
    for key, _ in view.scan(keys.NAME_COUNT_PREFIX, keys.NAME_COUNT_PREFIX):
        namespace = key[1:].decode()
        if person.covers(namespace) and namespace not in indexed:
            start = keys.name_key(f"{namespace}:")
            for row in containing(person.texts, view.scan(start, start)):
                yield decode_record(row[1]) if row else None
        yield None
    if any(map(person.covers, indexed)):
        yield from _search_index(view, person)


def _search_index(view: View, person: ErasedPerson) -> Iterator[Record | None]:
    """Like `_search_names`, for all namespaces that have an index of owners."""
    prefix = f"{person.namespace}:" if person.namespace else ""
    starts = sorted(keys.owner_key(owner, prefix) for owner in person.last_steps)
    name_keys = []
    for row in with_prefixes(view, starts):
        if row is not None:
            # A key of the index has the owner, and then the name.
            start = starts[bisect_right(starts, row[0]) - 1]
            name_keys.append(keys.name_key(prefix) + row[0].removeprefix(start))
        yield None
    yield from (decode_record(value) for _, value in _stored(view, name_keys, _KEYS_AT_ONCE))
    yield from shared_records(view, prefix)  # the index has only the holder of a shared name


def _owners_of(record: Record, person: ErasedPerson) -> list[str]:
    """Returns those of the erased owners that hold or share a name."""
    return sorted({row.owner for row in record.rows if person.owns(record.name, row.owner)})


def _search_unconfirmed(
    view: View, person: ErasedPerson, names: Sequence[OwnedName], format_: int
) -> Iterator[Found | None]:
    for owner_and_step in unconfirmed_steps(view, person, names, format_):
        yield Found(*owner_and_step) if owner_and_step else None


def search_past(
    view: View, person: ErasedPerson, scopes: ErasedScopes, feed: SearchedFeed
) -> Iterator[Found | None]:
    """Like `search`, for hold-backs, histories, events and remembered answers."""
    holdings = yield from past_holdings(view, person)
    past_names = yield from own_names(holdings, person)
    yield from _search_unconfirmed(view, person, past_names, scopes.format)
    for prefix in PAST_PREFIXES:
        is_feed = prefix == keys.EVENTS_PREFIX
        rows: Iterable[Row | None]
        if prefix == keys.HOLDING_PREFIX:
            rows = holdings
        elif is_feed:
            rows = containing(person.texts, feed.rest(view))
        else:
            rows = containing(person.texts, view.scan(prefix, prefix))
        for row in rows:
            yield None
            if row is None:
                continue
            key, value = row
            found = set(names_and_owners(key, value, person.texts.found_in(value)))
            owners = {owner for name, owner in found if owner and person.owns(name, owner)}
            past = scopes.past_in(key, value, found)
            if is_feed and (owners or past):
                feed.mentions.add(key)
            for owner in sorted(owners):
                yield Found(owner, key)
            for author, step in scopes.steps_for(key, value, past):
                yield Found(author, step, is_for_post=True)
    feed.revision = view.meta.revision
