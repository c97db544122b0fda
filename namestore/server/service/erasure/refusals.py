"""The reasons for which a node refuses an erasure before its first step.

A request can have thousands of owners, and one of them may be a stranger by mistake. So a refusal
says which owner and which name it concerns. It shows a name only to a caller who may read it.

The generators yield wherever the caller may pause.
"""

import re
import sys
from collections.abc import Iterator, Sequence
from itertools import pairwise

from namestore.api.names import shown
from namestore.errors import BelongsToRow, ChangeUnderWay, InvalidRequest
from namestore.server.core import keys
from namestore.server.core.queries import View, history, namespaces
from namestore.server.core.values import Record, decode_pending, decode_record
from namestore.server.service.erasure.histories import (
    OwnedName,
    had_by_others,
    own_names,
    past_holdings,
)
from namestore.server.service.erasure.person import ErasedPerson, local_id
from namestore.server.service.erasure.scopes import ErasedScopes

_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.IGNORECASE)


def refuse_during_rollout(view: View, person: ErasedPerson) -> Iterator[None]:
    """Raises `ChangeUnderWay` while a namespace of the erasure has a pending policy.

    A rollout stores the last name that it has checked, which can be one of Alice's. No step can
    remove that name, but it goes when the rollout ends.
    """
    for namespace, policies in namespaces(view):
        if policies.pending_version and person.covers(namespace):
            raise ChangeUnderWay(
                f"the namespace {namespace} is getting a new policy; repeat the erasure once that "
                "policy is in force"
            )
        yield None


def refuse_pending_names(view: View, person: ErasedPerson, scopes: ErasedScopes) -> Iterator[None]:
    """Raises `ChangeUnderWay` if a pending name concerns an owner or a scope of the erasure."""
    for key, value in view.scan(keys.PENDING_PREFIX, keys.PENDING_PREFIX):
        name = key[1:].decode()
        if (owner := _involved_owner(view, person, scopes, name, value)) is not None:
            raise ChangeUnderWay(
                f"{_shown_name(person, name)} is pending, and concerns the owner {shown(owner)} or "
                "its scope; repeat the erasure after the claims on that name are settled"
            )
        yield None


def _involved_owner(
    view: View, person: ErasedPerson, scopes: ErasedScopes, name: str, value: bytes
) -> str | None:
    """Returns an erased owner that a pending name concerns. `value` is its encoded `Pending`.

    An owner is involved if it has a claim on the name, if it holds or shares the name, or if the
    name is in its scope. The name's earlier hold-back counts too, with its redirect, because a
    rollback brings it back.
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
    involved = [owner for owner in owners if person.owns(name, owner)]
    involved += filter(None, map(scopes.author_of, names))
    return involved[0] if involved else None


def refuse_name_of_row(person: ErasedPerson, record: Record, owner: str) -> None:
    """Raises `BelongsToRow` if a row of the owner has the name."""
    for row in record.rows_of(owner):
        if row.database:
            raise BelongsToRow(
                f"a row in {row.database} has {_shown_name(person, record.name)} for the owner "
                f"{shown(owner)}. If that owner is someone else, leave it out. Otherwise delete "
                "the row first, through your application or in a protected table. If the rows of "
                "all given owners no longer exist, erase with --row-is-gone (row_is_gone). If the "
                "database no longer uses the registry, run: namestore-cli databases detach "
                f"{row.database} {keys.namespace_of(record.name)}"
            )


def refuse_earlier_owner(
    view: View, person: ErasedPerson, held: Sequence[OwnedName]
) -> Iterator[None]:
    """Raises `InvalidRequest` if a UUID has got a name from another owner such as eu.users.17.

    A table gets UUIDs, and Alice's name is handed over from her serial id. Her older names stay in
    the history under that id. Only the hand-over links the two owners, and erasing the UUID removes
    it. But a hand-over can also be a transfer between two people, so the caller must decide: it
    gives both owners, or keeps the earlier one.

    `held` has the names that the owners hold now.
    """
    uuids = set(filter(_UUID.fullmatch, person.last_steps))
    if not uuids:
        return
    rows = yield from past_holdings(view, person)
    past = yield from own_names(rows, person)
    names = {name for name, owner in (*held, *past) if owner in uuids}
    for name in (yield from had_by_others(view, names, person.named_owners)):
        for earlier, later in pairwise(history(view, name, sys.maxsize)):
            is_handed_over = earlier.create_revision == later.create_revision
            is_left_out = local_id(earlier.owner) and earlier.owner not in person.named_owners
            if is_handed_over and later.owner in uuids and is_left_out:
                raise _lacks_owner(person, name, earlier.owner, later.owner)
        yield None


def _lacks_owner(person: ErasedPerson, name: str, earlier: str, later: str) -> InvalidRequest:
    giver = shown(earlier) if person.may_read(name) else "an owner that the right read would show"
    return InvalidRequest(
        f"the erasure is refused, because the owner {shown(later)} has got "
        f"{_shown_name(person, name)} from {giver}. If that is the same person, as after a switch "
        "to UUIDs, give both owners. If it is not, give the earlier owner to --keep (keep)",
        field="owner",
    )


def _shown_name(person: ErasedPerson, name: str) -> str:
    if person.may_read(name):
        return f"the name {shown(name)}"
    return f"a name of the namespace {keys.namespace_of(name)}"
