"""The person whom an erasure concerns: the owners and scopes that the caller has named.

Alice is the owner "a1", and her post without a scope has the owner "p7". The caller names both, and
the node searches the state once. The state machine knows only single owners, so each owner gets its
own steps, under its own request id.
"""

import re
import unicodedata
from collections.abc import Callable, Iterable, Sequence
from hashlib import blake2b

from msgspec.structs import replace

from namestore.api.names import scope_text
from namestore.server.core import keys
from namestore.server.core.commands import Erase
from namestore.server.core.values import encode
from namestore.server.service.erasure.rows import Texts

_NUMBER = re.compile(r"[-+]?\d+")
# The owner of a document has the type of its key, as in oid:65f0. Its scope does not.
_TYPE_OF_KEY = re.compile("^(oid|uuid):")
# `protect` and documents put this before a row's id, as in eu.users.17 and int:17.
_OWNER_OF_ROW = re.compile(r"(?:[\w.-]+\.[\w-]+\.|int:|bytes:)([^.@]+)")


def local_id(owner: str) -> str:
    """Returns "17" for the owners 17, eu.users.17 and int:17, and "" for most other owners.

    Such an id is unique only within one table.
    """
    if _NUMBER.fullmatch(owner):
        return owner
    found = _OWNER_OF_ROW.fullmatch(unicodedata.normalize("NFC", owner))
    return found[1] if found else ""


def _own_scopes(owner: str) -> set[str]:
    """Returns how the local parts in an owner's own scope begin, such as "account-17/".

    A number has no such scope: the user 17 has nothing to do with the project 17.
    """
    if _NUMBER.fullmatch(owner):
        return set()
    owner = unicodedata.normalize("NFC", owner)
    spellings = {owner, _TYPE_OF_KEY.sub("", owner)} - {""}
    return {f"{scope_text(spelling)}/" for spelling in spellings}


class ErasedPerson:
    """What one request asks to erase.

    Args:
        command: The request as the last step of its first owner.
        other_owners: The person's further owners.
        scopes: The scopes that the caller has named, such as "post:17/".
        row_is_gone: Whether the names of rows may be released.
        if_exists: Whether the erasure can be complete although the first owner is not found.
        keep: The scopes and the earlier owners that are meant to stay.
        may_read: Returns whether the caller may read the history of a name.

    Attributes:
        last_steps: The last step of each owner, beginning with the first owner.
        named_owners: The erased owners, and those that are kept.
        own_scopes: The scopes that equal an owner, such as "a1/", each with that owner.
        possible_scopes: Scopes such as "17/", which may be that of the user 17 or of a project.
        folded_scopes: The own scopes in lower case, if they differ, such as "ann/" for Ann.
        texts: Each row that matters to the erasure contains one of these, in its key or its value.
    """

    def __init__(
        self,
        command: Erase,
        other_owners: Iterable[str] = (),
        scopes: Sequence[str] = (),
        *,
        row_is_gone: bool = False,
        if_exists: bool = False,
        keep: Iterable[str] = (),
        may_read: Callable[[str], bool],
    ) -> None:
        owners = list(dict.fromkeys((command.owner, *other_owners)))
        self.first_owner = command.owner
        self.namespace = command.namespace
        self.given_scopes = frozenset(scopes)
        self.row_is_gone = row_is_gone
        self.if_exists = if_exists
        self.kept_owners = frozenset(keep)
        # Names are stored in NFC, and owners as they were given.
        self.kept_scopes = {unicodedata.normalize("NFC", each) for each in self.kept_owners}
        self.may_read = may_read
        self.last_steps = _last_steps(command, owners, scopes)
        self.named_owners = self.kept_owners.union(owners)
        self.own_scopes = {scope: owner for owner in owners for scope in _own_scopes(owner)}
        row_ids = filter(None, map(local_id, owners))
        self.possible_scopes = {f"{scope_text(row_id)}/" for row_id in row_ids}
        self.folded_scopes = {scope.lower() for scope in self.own_scopes} - self.own_scopes.keys()
        all_scopes = (*self.own_scopes, *self.possible_scopes, *self.folded_scopes)
        texts = [
            *map(encode, owners),
            *(f":{scope}".encode() for scope in all_scopes),
            *(scope.encode() for scope in scopes),
        ]
        self.texts = Texts(texts)

    def covers(self, namespace: str) -> bool:
        """Whether the erasure covers a namespace."""
        return self.namespace in ("", namespace)

    def owns(self, name: str, owner: str | None) -> bool:
        """Whether this is one of the owners, and the name is in the erasure's namespace."""
        return owner in self.last_steps and self.covers(keys.namespace_of(name))


def _last_steps(command: Erase, owners: Sequence[str], scopes: Sequence[str]) -> dict[str, Erase]:
    if len(owners) == 1 and not scopes:
        return {command.owner: command}
    # New events must name none of the owners as their caller.
    by = "" if command.by in owners else command.by
    # With other owners or scopes, the same request id begins another erasure. Otherwise it would
    # count as a retry, and erase nothing of what the caller has added.
    whole = blake2b(encode((command.request_id, sorted(owners), sorted(set(scopes))))).digest()
    steps = {}
    for owner in owners:
        request_id = blake2b(owner.encode(), key=whole, digest_size=16).digest()
        steps[owner] = replace(command, request_id=request_id, owner=owner, by=by)
    return steps
