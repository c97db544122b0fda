"""Registers and renames names, and detects conflicts.

Invariants: a name is granted only while it is free. A request is granted at most one holding: a
repeated register gets its first answer and changes nothing. A rename registers the new name and
frees the old one in one step, or changes nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from namestore.core import keys
from namestore.core.batch import Batch
from namestore.core.commands import Judgement, Mode, Register, Rename, Wanted, picked, rows
from namestore.core.idempotency import (
    answer_to_register,
    asked_by_command,
    granted_record,
    remember_refusal,
)
from namestore.core.keys import namespace_of
from namestore.core.lifecycle import (
    begin,
    change,
    checked_keys,
    end,
    expiry_ms,
    held,
    holder,
    is_full,
    names_with,
    owner_limit_reached,
)
from namestore.core.policy import KeyKind
from namestore.core.transaction import Transaction
from namestore.core.values import (
    Decision,
    EventKind,
    NamespaceState,
    Outcome,
    Record,
    UniqueKey,
    Verdict,
)

# Exceptions cannot give one unique key to more names than this, because they are stored as a list.
LOOK_ALIKES_MAX = 100


def register(txn: Transaction, command: Register) -> Decision:
    """Executes a register command for one or more names."""
    if command.mode is Mode.FIRST:
        return _register_together(txn, command, _grant_first)
    batch = Batch(txn, command)
    if command.mode is Mode.ALL_OR_NOTHING:
        granted = batch.grant(range(len(command.names)))
        return tuple(granted) or _register_together(txn, command, _grant_all)
    outcomes: list[Outcome] = []
    for run in batch.runs():
        outcomes += batch.grant(run) or [
            _register_one(txn, wanted) for wanted in rows(picked(command, run))
        ]
    return tuple(outcomes)


def _register_one(txn: Transaction, wanted: Wanted) -> Outcome:
    held_by = holder(txn, wanted.name)
    answer = answer_to_register(txn, wanted, held_by)
    if answer is not None:
        return answer
    if not is_checked(txn.namespace_of(wanted.name), wanted.judgements):
        return Outcome(Verdict.POLICY_CHANGED, txn.revision)
    outcome = _conflict(txn, wanted, held_by, _Claims())
    if outcome is None:
        return _grant(txn, wanted)
    remember_refusal(txn, wanted, outcome)
    return outcome


def _register_together(
    txn: Transaction,
    command: Register,
    decide: Callable[[Transaction, Sequence[Wanted]], list[Outcome]],
) -> Decision:
    """Decides names that depend on each other. A retry finds each outcome under its name's id."""
    many = list(rows(command))
    known = [answer_to_register(txn, wanted, holder(txn, wanted.name)) for wanted in many]
    if any(known):
        return tuple(answer or Outcome(Verdict.NOT_TRIED, txn.revision) for answer in known)
    if not all(is_checked(txn.namespace_of(wanted.name), wanted.judgements) for wanted in many):
        return (Outcome(Verdict.POLICY_CHANGED, txn.revision),) * len(many)
    outcomes = decide(txn, many)
    for wanted, outcome in zip(many, outcomes, strict=True):
        if outcome.verdict is not Verdict.GRANTED:
            remember_refusal(txn, wanted, outcome)
    return tuple(outcomes)


def _grant_all(txn: Transaction, many: Sequence[Wanted]) -> list[Outcome]:
    """Grants all names or none."""
    claims = _Claims()
    conflicts = [_conflict(txn, wanted, holder(txn, wanted.name), claims) for wanted in many]
    if not any(conflicts):
        return [_grant(txn, wanted) for wanted in many]
    # Finding conflicts may have ended expired reservations: report one revision for all names.
    not_tried = Outcome(Verdict.NOT_TRIED, txn.revision)
    return [replace(conflict or not_tried, revision=txn.revision) for conflict in conflicts]


def _grant_first(txn: Transaction, many: Sequence[Wanted]) -> list[Outcome]:
    """Grants the first name without a conflict, and tries no later one."""
    outcomes = []
    for wanted in many:
        conflict = _conflict(txn, wanted, holder(txn, wanted.name), _Claims())
        outcomes.append(conflict or _grant(txn, wanted))
        if conflict is None:
            break
    return outcomes + [Outcome(Verdict.NOT_TRIED, txn.revision)] * (len(many) - len(outcomes))


def _grant(txn: Transaction, wanted: Wanted) -> Outcome:
    space = txn.namespace_of(wanted.name)
    until_ms = expiry_ms(txn, space, wanted.ttl_ms)
    record = granted_record(wanted, txn.revision + 1, txn.time_ms, until_ms)
    if space.versions:
        record = replace(
            record,
            keys=keys_of(space, wanted.judgements),
            counts_for_owner=space.limits_owners,
            indexed_by_owner=space.indexes_owners,
        )
    record = begin(txn, record, EventKind.REGISTERED)
    return Outcome(Verdict.GRANTED, txn.revision, record)


# -- renaming -----------------------------------------------------------------------------------


def rename(txn: Transaction, command: Rename) -> Outcome:
    """Takes the new name and frees the old one."""
    to_name, space = command.to_name, txn.namespace_of(command.to_name)
    if not is_checked(space, command.judgements):
        return Outcome(Verdict.POLICY_CHANGED, txn.revision)
    if to_name == command.name:
        return _respell(txn, command, space)
    there = holder(txn, to_name)
    asked = asked_by_command(command)
    if there is not None and there.request_id == command.request_id:
        # Either a retry so late that only the new record remembers it, or a reused request id.
        renamed = there.asked == asked
        verdict = Verdict.RENAMED if renamed else Verdict.REQUEST_ID_REUSED
        return Outcome(verdict, txn.revision, there if renamed else None)
    old = held(txn, command)
    if isinstance(old, Outcome):
        return old
    conflict = _conflict_of_rename(txn, command, there, space)
    if conflict is not None:
        return replace(conflict, revision=txn.revision)
    revision = txn.revision + 2
    end(
        txn,
        old,
        EventKind.RENAMED_AWAY,
        to_name,
        revision,
        command.by,
        skip_hold_back=command.skip_hold_back,
    )
    new = replace(
        old,
        name=to_name,
        written=command.to_written,
        request_id=command.request_id,
        create_revision=revision,
        mod_revision=revision,
        create_time_ms=txn.time_ms,
        granted_until_ms=old.expire_time_ms,
        keys=keys_of(space, command.judgements),
        counts_for_owner=space.limits_owners,
        owner_time_ms=0,
        asked=asked,
        by=command.by,
        held_back_until_ms=0,
        held_before_ms=0,
        indexed_by_owner=space.indexes_owners,
        override=command.override,
    )
    new = begin(txn, new, EventKind.RENAMED, command.name)
    return Outcome(Verdict.RENAMED, txn.revision, new)


def _respell(txn: Transaction, command: Rename, space: NamespaceState) -> Outcome:
    """Changes only the spelling of a name; the canonical name and the holding stay the same."""
    old = held(txn, command)
    if isinstance(old, Outcome):
        return old
    new = replace(old, written=command.to_written, keys=keys_of(space, command.judgements))
    new_keys = [key for key in new.keys if key not in old.keys]
    if command.override:
        conflict = holder_in_way(txn, old.name, new_keys)
    else:
        conflict = look_alike(txn, old.name, old.owner, new_keys)
    if conflict is not None:
        return conflict
    if new.written != old.written:
        new = change(txn, old, new, EventKind.UPDATED, command.by, override=command.override)
    return Outcome(Verdict.RENAMED, txn.revision, new)


def _conflict_of_rename(
    txn: Transaction, command: Rename, there: Record | None, space: NamespaceState
) -> Outcome | None:
    name, owner = command.to_name, command.owner
    if there is not None:
        return Outcome(Verdict.TAKEN, txn.revision, there)
    own_keys = keys_of(space, command.judgements)
    if command.override:
        return holder_in_way(txn, name, own_keys, leaving=command.name)
    found = held_back(txn, name, owner) or look_alike(
        txn, name, owner, own_keys, leaving=command.name
    )
    if found is None and namespace_of(name) != namespace_of(command.name):
        found = _too_many(txn, name, owner, _Claims())
    return found


# -- conflicts ----------------------------------------------------------------------------------


@dataclass(slots=True)
class _Claims:
    """What the names of one all-or-nothing request claim, to detect conflicts between them.

    Attributes:
        keys: The state key of each claimed unique key, with the name that claims it.
        counts: Additional names by namespace.
        owner_counts: Additional names by namespace and owner.
    """

    keys: dict[bytes, str] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)
    owner_counts: Counter[tuple[str, str]] = field(default_factory=Counter)


def _conflict(
    txn: Transaction, wanted: Wanted, held_by: Record | None, claims: _Claims
) -> Outcome | None:
    """The reason why a name cannot be granted, or None.

    The checks begin with the conflicts that the caller can do least about: taken, held back,
    look-alike, limit reached.
    """
    name, owner = wanted.name, wanted.owner
    if held_by is not None:
        return Outcome(Verdict.TAKEN, txn.revision, held_by)
    space = txn.namespace_of(name)
    if not space.versions:
        return None
    own_keys = keys_of(space, wanted.judgements)
    if wanted.override:
        # The other names of an all-or-nothing request still count this one, and exclude it.
        _too_many(txn, name, owner, claims)
        return holder_in_way(txn, name, own_keys) or _look_alike_in_request(
            txn, name, own_keys, claims
        )
    return (
        held_back(txn, name, owner)
        or look_alike(txn, name, owner, own_keys)
        or _look_alike_in_request(txn, name, own_keys, claims)
        or _too_many(txn, name, owner, claims)
    )


def is_checked(space: NamespaceState, judgements: tuple[Judgement, ...]) -> bool:
    """Whether a name was checked under every current policy of its namespace."""
    return checked_keys(space.versions, judgements) is not None


def keys_of(space: NamespaceState, judgements: tuple[Judgement, ...]) -> tuple[UniqueKey, ...]:
    """The sorted unique keys of a name for which `is_checked` holds."""
    return checked_keys(space.versions, judgements) or ()


def held_back(txn: Transaction, name: str, owner: str) -> Outcome | None:
    """The conflict if the name is held back for another owner, or None."""
    left = txn.held_back(name)
    if left is None or left.until_ms <= txn.time_ms or left.owner == owner:
        return None
    return Outcome(Verdict.HELD_BACK, txn.revision, None, left.until_ms)


def look_alike(
    txn: Transaction,
    name: str,
    owner: str | None,
    own_keys: Sequence[UniqueKey],
    *,
    leaving: str = "",
    is_vacated: Callable[[Record], bool] = lambda _: False,
) -> Outcome | None:
    """The conflict with another name that has one of these keys, or None.

    A held name always conflicts. A held-back name conflicts unless this owner had it last.

    Args:
        txn: The transaction of the log entry.
        name: The name that needs the keys.
        owner: The owner who asks; None if there is no particular one.
        own_keys: The unique keys of `name`.
        leaving: A name that the same command frees.
        is_vacated: Whether a held name is certain to be given up. This is asked only for names
            that are older than `leaving`, or than a hold-back of this owner.
    """
    if conflict := _newest_look_alike(txn, name, owner, own_keys, leaving):
        return conflict
    # After an exception, or while claims rename names to their look-alikes, older ones are held.
    older = _holders(txn, name, own_keys, leaving)
    return next((each for each in older if each.record and not is_vacated(each.record)), None)


def _newest_look_alike(
    txn: Transaction, name: str, owner: str | None, own_keys: Sequence[UniqueKey], leaving: str
) -> Outcome | None:
    for key in own_keys:
        for other in names_with(txn, namespace_of(name), key):
            if other == leaving:
                break
            record = None if other == name else holder(txn, other)
            if record is not None:
                return Outcome(_exclusion(name, other), txn.revision, record)
            left = txn.held_back(other)
            if left is None or left.until_ms <= txn.time_ms or key not in left.keys:
                continue
            if left.owner is None:  # the name of an erased owner is not shown
                return Outcome(Verdict.HELD_BACK, txn.revision, None, left.until_ms)
            if other != name and left.owner != owner:
                return Outcome(
                    Verdict.HELD_BACK, txn.revision, None, left.until_ms, other, left.owner
                )
            break  # only the newest name counts, and it is held back for this owner
    return None


def holder_in_way(
    txn: Transaction, name: str, own_keys: Sequence[UniqueKey], *, leaving: str = ""
) -> Outcome | None:
    """Like `look_alike`, but finds only the conflicts that no exception passes.

    These are the holder of the same name in the exclusion group, and too many look-alikes.
    """
    strict = [
        key
        for key in own_keys
        if key[0] == KeyKind.GROUP
        or len(names_with(txn, namespace_of(name), key)) >= LOOK_ALIKES_MAX
    ]
    return next(_holders(txn, name, strict, leaving), None)


def _holders(
    txn: Transaction, name: str, own_keys: Sequence[UniqueKey], leaving: str
) -> Iterator[Outcome]:
    """Yields the conflict with each other held name that has one of these keys."""
    for key in own_keys:
        for other in names_with(txn, namespace_of(name), key):
            if other not in (name, leaving) and (record := holder(txn, other)) is not None:
                yield Outcome(_exclusion(name, other), txn.revision, record)


def _exclusion(name: str, other: str) -> Verdict:
    """The verdict for a name that shares a unique key with another one."""
    alike = namespace_of(name) == namespace_of(other)
    return Verdict.CONFUSABLE if alike else Verdict.EXCLUDED


def _look_alike_in_request(
    txn: Transaction, name: str, own_keys: tuple[UniqueKey, ...], claims: _Claims
) -> Outcome | None:
    """The conflict if another name of the request claims one of these keys; else claims them."""
    places = [keys.unique_key(kind, namespace_of(name), key) for kind, key in own_keys]
    for place in places:
        other = claims.keys.get(place)
        if other is not None:
            return Outcome(_exclusion(name, other), txn.revision, in_way=other)
    claims.keys.update(dict.fromkeys(places, name))
    return None


def _too_many(txn: Transaction, name: str, owner: str, claims: _Claims) -> Outcome | None:
    """The conflict if the namespace or owner has reached its limit. Claims a place either way."""
    namespace = namespace_of(name)
    more, more_of_owner = claims.counts[namespace], claims.owner_counts[namespace, owner]
    claims.counts[namespace] += 1
    claims.owner_counts[namespace, owner] += 1
    if is_full(txn, name, more):
        return Outcome(Verdict.NAMESPACE_FULL, txn.revision)
    if owner_limit_reached(txn, name, owner, more_of_owner):
        return Outcome(Verdict.OWNER_LIMIT, txn.revision)
    return None
