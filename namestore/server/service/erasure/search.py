"""Searches a view of the state for the keys that the steps of an erasure must change.

No index leads from an owner to its past, so the search reads all of the past. `core/erasure.py` has
the steps, and `scopes` adds those for the person's deleted posts.

Invariants: a refusal comes before the first key, so it changes nothing. The cost grows with the
state plus the number of owners, not with their product.
"""

import re
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import batched, chain, pairwise, repeat
from typing import NamedTuple

from namestore.api.names import shown
from namestore.errors import BelongsToRow, ChangeUnderWay, InvalidRequest
from namestore.server.core import keys
from namestore.server.core.commands import Erase
from namestore.server.core.erasure import PAST_PREFIXES, name_of_holding, names_and_owners
from namestore.server.core.queries import View, history, namespaces, owned_rows, shared_records
from namestore.server.core.values import Record, decode_holding, decode_pending, decode_record
from namestore.server.service.erasure.person import ErasedPerson, local_id
from namestore.server.service.erasure.scopes import ErasedScopes

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)
# How many rows of the past a search takes at a time. A row can be a chunk of 256 events.
_ROWS_AT_ONCE = 16
# A search offers a pause after those rows, and one more for this many of their bytes.
_BYTES_PER_PAUSE = 4096


class Found(NamedTuple):
    """Work for one of the erased owners: a key with its data, or a whole step for its posts.

    `is_shared` says that the key is that of a name which the row of another person keeps.
    """

    owner: str
    work: bytes | Erase
    is_shared: bool = False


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

    def rest(self, view: View) -> Iterator[tuple[bytes, bytes]]:
        """Returns the key and the value of each chunk that a search must read."""
        first_unread = keys.events_key(self.revision + 1)
        # A search that was interrupted may have noted later chunks, which the scan reads anyway.
        again = sorted(key for key in self.mentions if key < first_unread)
        return chain(_stored(view, again), view.scan(first_unread, keys.EVENTS_PREFIX))


def _stored(view: View, chunk_keys: list[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yields the key and the value of each of these chunks that the feed still has."""
    for some in batched(chunk_keys, _ROWS_AT_ONCE, strict=False):
        for key, value in zip(some, view.get_many(some), strict=True):
            if value is not None:
                yield key, value


def search(
    view: View, person: ErasedPerson, scopes: ErasedScopes, feed: SearchedFeed
) -> Iterator[Found | None]:
    """Yields the work for the next steps of an erasure.

    It also yields None as it reads keys that it does not select, which gives the caller a chance to
    pause a long search.

    As long as the owners hold or share names, only the keys of those names are yielded. Releasing
    the names writes new hold-backs and events, so the past is left to a later search.

    Raises:
        ChangeUnderWay: An owner, or a name in the scopes, is involved in a claim that is not
            settled.
        BelongsToRow: A row of an owner has a name, and `row_is_gone` is false.
        InvalidRequest: The request may lack one of the owners; see `_refuse_earlier_owner`.
    """
    for key, value in view.scan(keys.PENDING_PREFIX, keys.PENDING_PREFIX):
        if _is_involved(view, person, scopes, key[1:].decode(), value):
            raise ChangeUnderWay(
                "the owner or its scope has a pending name; repeat the erasure after its claims "
                "are settled"
            )
        yield None

    # All names are checked before the first is released, so that a refusal changes nothing.
    held = []
    shared = set()
    for record in _search_names(view, person):
        if record is not None:
            for owner in _owners_of(record, person):
                if not person.row_is_gone:
                    refuse_name_of_row(record, owner)
                held.append((record.name, owner))
                if any(row.owner not in person.last_steps for row in record.rows):
                    shared.add(record.name)
        yield None
    if not feed.revision:  # otherwise an earlier search has checked this, and has erased the past
        yield from _refuse_earlier_owner(view, person, held)
    if held:
        yield from (Found(owner, keys.name_key(name), name in shared) for name, owner in held)
    else:
        yield from search_past(view, person, scopes, feed)


def refuse_during_rollout(view: View, person: ErasedPerson) -> Iterator[None]:
    """Raises `ChangeUnderWay` while a namespace of the erasure has a pending policy.

    A rollout stores the last name that it has checked, which can be one of Alice's. No step can
    remove that name, but it goes when the rollout ends. This yields wherever the caller may pause.
    """
    for namespace, policies in namespaces(view):
        if policies.pending_version and person.namespace in ("", namespace):
            raise ChangeUnderWay(
                f"the namespace {namespace} is getting a new policy; repeat the erasure once that "
                "policy is in force"
            )
        yield None


def refuse_name_of_row(record: Record, owner: str) -> None:
    """Raises `BelongsToRow` if a row of the owner has the name."""
    for row in record.rows_of(owner):
        if row.database:
            raise BelongsToRow(
                f"a row in {row.database} has a name of this owner, and would keep it. Delete the "
                "account through your application first, or in SQL if its column is protected. If "
                "its rows no longer exist, erase with --row-is-gone (row_is_gone). If the database "
                "no longer keeps its names in step with the registry, run: namestore-cli databases "
                f"detach {row.database} {keys.namespace_of(record.name)}"
            )


def _refuse_earlier_owner(
    view: View, person: ErasedPerson, held: Sequence[tuple[str, str]]
) -> Iterator[None]:
    """Raises `InvalidRequest` if a UUID has got a name from another owner such as eu.users.17.

    A table gets UUIDs, and Alice's name is handed over from her serial id. Her older names stay in
    the history under that id. Only the hand-over links the two owners, and erasing the UUID removes
    it. But a hand-over can also be a transfer between two people, so the caller must decide: it
    gives both owners, or keeps the earlier one.

    `held` has the names that the owners hold now. This yields wherever the caller may pause.
    """
    uuids = set(filter(_UUID.fullmatch, person.last_steps))
    if not uuids:
        return
    names = {name for name, owner in held if owner in uuids}
    for row in _containing(person.texts, view.scan(keys.HOLDING_PREFIX, keys.HOLDING_PREFIX)):
        if row is not None:
            name, owner = name_of_holding(row[0]), decode_holding(row[1]).owner
            if owner in uuids and person.owns(name, owner):
                names.add(name)
        yield None
    decided = {*person.last_steps, *person.kept_owners}
    for name in sorted(names):
        for earlier, later in pairwise(history(view, name, sys.maxsize)):
            is_handed_over = earlier.create_revision == later.create_revision
            is_left_out = local_id(earlier.owner) and earlier.owner not in decided
            if is_handed_over and later.owner in uuids and is_left_out:
                raise _lacks_owner(earlier.owner if person.may_read(name) else None)
        yield None


def _lacks_owner(owner: str | None) -> InvalidRequest:
    """Returns the refusal of `_refuse_earlier_owner`. None: the caller may not see the owner."""
    other = "an owner that the right read would show" if owner is None else shown(owner)
    return InvalidRequest(
        f"the erasure is refused, because this owner has got a name from {other}. If that is the "
        "same person, as after a switch to UUIDs, give both owners. If it is not, give the earlier "
        "owner to --keep (keep)",
        field="owner",
    )


def _search_names(view: View, person: ErasedPerson) -> Iterator[Record | None]:
    """Yields all records that the owners hold or share, some of others, and None now and then."""
    prefix = f"{person.namespace}:" if person.namespace else ""
    if len(person.last_steps) > 1:  # an index of owners would serve one owner at a time
        start = keys.name_key(prefix)
        for row in _containing(person.texts, view.scan(start, start)):
            yield None if row is None else decode_record(row[1])
        return
    for _, record in owned_rows(view, person.first_owner, prefix):
        yield record
    for record in shared_records(view, prefix):
        yield None if record.owner == person.first_owner else record


def _owners_of(record: Record, person: ErasedPerson) -> list[str]:
    """Returns those of the erased owners that hold or share a name."""
    return sorted({row.owner for row in record.rows if person.owns(record.name, row.owner)})


def search_past(
    view: View, person: ErasedPerson, scopes: ErasedScopes, feed: SearchedFeed
) -> Iterator[Found | None]:
    """Like `search`, for hold-backs, histories, events and remembered answers."""
    for prefix in PAST_PREFIXES:
        is_feed = prefix == keys.EVENTS_PREFIX
        rows = feed.rest(view) if is_feed else view.scan(prefix, prefix)
        for row in _containing(person.texts, rows):
            yield None
            if row is None:
                continue
            key, value = row
            found = set(names_and_owners(key, value, person.texts))
            owners = {owner for name, owner in found if owner and person.owns(name, owner)}
            past = scopes.past_in(key, value, found)
            if is_feed and (owners or past):
                feed.mentions.add(key)
            for owner in sorted(owners):
                yield Found(owner, key)
            for author, step in scopes.steps_for(key, value, past):
                yield Found(author, step)
    feed.revision = view.meta.revision


def _containing(
    texts: Sequence[bytes], rows: Iterator[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes] | None]:
    """Yields the rows whose key or value contains one of the texts, and None now and then.

    Finding bytes is much cheaper than decoding. Most rows are small and contain none of the texts,
    so it is cheaper still to search several rows at once.
    """
    for some in batched(rows, _ROWS_AT_ONCE, strict=False):
        joined = b"".join(chain.from_iterable(some))
        if found := [text for text in texts if text in joined]:
            for key, value in some:
                if any(text in key or text in value for text in found):
                    yield key, value
        yield from repeat(None, 1 + len(joined) // _BYTES_PER_PAUSE)


def _is_involved(
    view: View, person: ErasedPerson, scopes: ErasedScopes, name: str, value: bytes
) -> bool:
    """Returns whether a pending name concerns the erasure. `value` is its encoded `Pending`.

    An owner is involved if it has a claim on the name, or if it holds or shares the name. The
    name's earlier hold-back counts too, with its redirect, because a rollback brings it back.
    """
    pending = decode_pending(value)
    owners: list[str | None] = [mark.owner for mark in pending.marks]
    names = [name]
    if pending.hold_back is not None:
        owners.append(pending.hold_back.owner)
        names.append(pending.hold_back.redirect)
    (record_data,) = view.get_many([keys.name_key(name)])
    if record_data is not None:
        owners += [row.owner for row in decode_record(record_data).rows]
    is_in_scope = any(scopes.author_of(each) is not None for each in names)
    return is_in_scope or any(person.owns(name, owner) for owner in owners)
