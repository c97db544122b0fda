"""Tells the console whether a name's last owner can take it back.

A squatter has mall:support, and staff apply a policy with the shipped words. `Check` now refuses
that name, so it looks safe to release. But `Check` answers for a newcomer. While the name is held
back, its last owner passes every rule except the site's own reserved words; see `last_holder`.

Invariant: the registry's own rules decide, on a view of the state. Their changes are discarded.
"""

from dataclasses import dataclass

from msgspec.structs import replace

from namestore.server.core.commands import RequestedName
from namestore.server.core.keys import namespace_of
from namestore.server.core.lifecycle import current_record, end_holding
from namestore.server.core.register import refusal_of
from namestore.server.core.transaction import Transaction
from namestore.server.core.values import StoredEventKind
from namestore.server.service import policy_check
from namestore.server.storage.interfaces import StateView


@dataclass(frozen=True, slots=True)
class ReturnTrial:
    """A name whose last owner may want it back. If it is held, its holder first gives it up.

    Attributes:
        name: The name as people write it.
        to_name: The name to which the holder renames it. Empty: the holder releases it.
    """

    name: str
    to_name: str = ""


@dataclass(frozen=True, slots=True)
class WayBack:
    """The last owner can take a name back.

    Attributes:
        until_ms: The log time at which that ends. None: the name is still held.
        word: The reserved word that would prevent it.
    """

    until_ms: int | None
    word: str


def way_back(
    view: StateView, *, trial: ReturnTrial, request_id: bytes, time_ms: int
) -> WayBack | None:
    """Returns None unless a hold-back lets the last owner register a name in NFC again."""
    book = policy_check.rulebook(view, [trial.name])
    rules = book.get(namespace_of(trial.name))
    if rules is None:
        return None
    name = policy_check.canonical_name(book, trial.name)
    txn = Transaction(view, view.meta, view.meta.applied_index + 1, time_ms)
    record = current_record(txn, name)
    if record is not None:
        # The name is held back only once its claims are settled, and its other owners have left.
        alone = replace(record, pending=False, shared_with=())
        end_holding(txn, alone, StoredEventKind.RELEASED, to_name=trial.to_name)
    hold_back = txn.held_back(name)
    if hold_back is None or not hold_back.owner or hold_back.until_ms <= txn.time_ms:
        return None
    wanted = RequestedName(
        name, request_id, hold_back.owner, written=hold_back.written, database=hold_back.database
    )
    judged = policy_check.judged_in(txn, book, wanted)
    if judged is None or refusal_of(txn, judged) is not None:
        return None
    return WayBack(None if record else hold_back.until_ms, _word_for(name, rules))


def _word_for(name: str, rules: policy_check.Rules) -> str:
    """Returns the narrowest word that matches a name. A word has no scope, and * is a wildcard."""
    word = name.partition(":")[2]
    if rules.in_force is not None and rules.in_force.policy.scoped:
        word = word.split("/", 1)[-1].replace("/", "?")
    return word.replace("*", "?")
