"""Finds those of a person's names that other owners have had, too. Most names have had none."""

from collections.abc import Collection, Generator, Iterable

from namestore.server.core import keys
from namestore.server.core.erasure import name_of_holding
from namestore.server.core.queries import View
from namestore.server.core.values import decode_holding
from namestore.server.service.erasure.person import ErasedPerson
from namestore.server.service.erasure.rows import Row, containing, with_prefixes

# A name, with an owner that has it or has had it.
type OwnedName = tuple[str, str]


def past_holdings(view: View, person: ErasedPerson) -> Generator[None, None, list[Row]]:
    """Returns the rows of all histories that may concern the erasure. Yields to offer pauses."""
    rows = []
    for row in containing(person.texts, view.scan(keys.HOLDING_PREFIX, keys.HOLDING_PREFIX)):
        if row is not None:
            rows.append(row)
        yield None
    return rows


def own_names(rows: Iterable[Row], person: ErasedPerson) -> Generator[None, None, list[OwnedName]]:
    """Returns the names that the person has had, by some rows of histories. Yields for pauses."""
    names = []
    for key, value in rows:
        name, owner = name_of_holding(key), decode_holding(value).owner
        if person.owns(name, owner):
            names.append((name, owner))
        yield None
    return names


def had_by_others(
    view: View, names: Iterable[str], owners: Collection[str]
) -> Generator[None, None, list[str]]:
    """Returns the names whose past has an owner other than `owners`. Yields to offer pauses."""
    found = set()
    # The key of a past holding ends with a revision of eight bytes.
    for row in with_prefixes(view, (keys.holding_key(name, 0)[:-8] for name in names)):
        if row is not None and decode_holding(row[1]).owner not in owners:
            found.add(name_of_holding(row[0]))
        yield None
    return sorted(found)
