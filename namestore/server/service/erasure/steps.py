"""Builds the steps that erase the past of names under owners that are not erased themselves.

Those are the person's deleted posts, and the unconfirmed holdings of the person's names.
"""

from collections import defaultdict
from collections.abc import Iterator, Set
from hashlib import blake2b
from itertools import batched

from msgspec.structs import asdict, replace

from namestore.server.core import keys
from namestore.server.core.commands import ERASED_ROWS_MAX, Erase, ExactErase
from namestore.server.core.erasure import names_and_owners
from namestore.server.service.erasure.histories import OwnedName
from namestore.server.service.erasure.rows import Row


def steps_for_names(
    last_step: Erase, row: Row, names: Set[OwnedName], format_: int, *, ends_hold_backs: bool
) -> Iterator[Erase]:
    """Yields the steps that erase the past of some names from a row.

    Args:
        last_step: The last step of the erased owner for whom they are taken.
        row: The key and the value.
        names: The names, each with the owner under which it loses its past.
        format_: The format of the log, which decides what the steps can say.
        ends_hold_backs: Whether the hold-backs of these names end.
    """
    key, value = row
    step = replace(last_step, state_keys=(key,))
    if format_ < 2:
        yield from _steps_of_format_1(step, value, names)
        return
    for some in batched(sorted(names), ERASED_ROWS_MAX, strict=False):
        yield ExactErase(**asdict(step), posts=some, ends_hold_backs=ends_hold_backs)


def _steps_of_format_1(step: Erase, value: bytes, erased: Set[OwnedName]) -> Iterator[Erase]:
    """Yields steps that erase the owners of names from the key of `step`, each in one namespace.

    No such step can name the empty owner. And it would also erase the owner's other names in a
    chunk of events: a follower of the feed would then drop a living name. These names stay.
    """
    names_of: dict[tuple[str, str], set[OwnedName]] = defaultdict(set)
    for name, owner in names_and_owners(step.state_keys[0], value):
        if owner:
            names_of[keys.namespace_of(name), owner].add((name, owner))
    for (namespace, owner), names in names_of.items():
        if names <= erased:
            yield replace(
                step,
                # Under the erasure's own id, this would count as another request with the same id.
                request_id=blake2b(step.request_id, digest_size=16, person=b"scope").digest(),
                owner=owner,
                namespace=namespace,
                by="" if step.by == step.owner else step.by,  # new events must not name Alice
            )
