"""A worker is killed at each step of anonymising and merging, with PostgreSQL and real nodes."""

from collections.abc import Iterator
from itertools import count
from uuid import uuid4

import pytest

from namestore import PRESETS, NameStore
from tests.contrib.claims import django_users, sqlalchemy_users
from tests.contrib.claims.databases import Databases
from tests.contrib.claims.scenarios import TIMEOUT_SECONDS, Step, world

pytestmark = [pytest.mark.cluster, pytest.mark.full]

# For the names of the two accounts, and a new one: who holds it, or where it leads, or its refusal.
BEFORE = ["first", "second", None]
AFTER = {
    "anonymising": ["HELD_BACK", "second", None],
    "merging": ["second", "leads to a", None],
    "renaming without a redirect": ["HELD_BACK", "second", "first"],
}


@pytest.fixture(scope="module")
def names(endpoints: str) -> Iterator[NameStore]:
    with NameStore(endpoints, timeout=TIMEOUT_SECONDS) as store:
        store.put_namespace("user", PRESETS["username"])
        yield store


@pytest.mark.parametrize(
    "framework", (django_users, sqlalchemy_users), ids=("django", "sqlalchemy")
)
def test_after_a_sweep_the_registry_has_the_whole_change_or_none_of_it(
    framework: object, databases: Databases, endpoints: str, names: NameStore
) -> None:
    def run(change: str, killed_at: int) -> tuple[bool, list[str | None]]:
        prefix, first, second = f"u{uuid4().hex[:12]}", uuid4(), uuid4()
        a, b, c = ({"username": prefix + each} for each in "abc")
        steps = {
            "anonymising": [Step(first, {"username": f"deleted_{first}", "is_active": False}, {})],
            "merging": [Step(first, None, {}), Step(second, a, {"override": True})],
            "renaming without a redirect": [Step(first, c, {"redirect": False})],
        }
        instances.write(prefix, [Step(first, a, {}), Step(second, b, {})])
        was_killed = instances.write(prefix, steps[change], killed_at)
        owners = {str(first): "first", str(second): "second"}
        return was_killed, [state(f"user:{prefix}{each}", owners) for each in "abc"]

    def state(name: str, owners: dict[str, str]) -> str | None:
        found = names.resolve(name)
        if found.record:
            return owners[found.record.owner]
        if found.redirect:
            return f"leads to {found.redirect.name[-1]}"
        refusal = names.check(name).refusal
        return refusal and refusal.name

    with world(framework.People, databases, "postgresql", endpoints) as instances:
        for change, after in AFTER.items():
            results = []
            for killed_at in count():
                was_killed, result = run(change, killed_at)
                if not was_killed:
                    break
                results.append(result)
            undone = results.count(BEFORE)
            assert results == [BEFORE] * undone + [after] * (len(results) - undone)
            assert (result, undone >= 3, len(results) - undone) == (after, True, 2)
