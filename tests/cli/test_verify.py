"""`cluster verify` reports real differences, but not the changes that a copy has yet to apply."""

from collections.abc import Iterator

import pytest

from namestore import NameStore, testing
from namestore.cli.verify import Copy, differences


@pytest.fixture
def leader() -> Iterator[NameStore]:
    with testing.registry() as names:
        yield names


def _copy(names: NameStore) -> Copy:
    with names.export() as export:
        return export.revision, list(export)


def test_later_changes_are_not_differences(leader: NameStore) -> None:
    leader.register_many([f"user:{local_part}" for local_part in "abcdé"], "ann")
    leader.register("user:reserved", "ann", ttl=60)
    copy = _copy(leader)
    leader.release("user:a", "ann")
    leader.update("user:b", "ann", payload=b"new")
    leader.update("user:c", "ann", new_owner="bob")
    leader.release("user:d", "ann")
    leader.register_many(["user:d", "user:new"], "bob")
    leader.release("user:reserved", "ann")
    assert differences(copy, leader) == []


@pytest.mark.parametrize("later", (0, 3))
def test_every_kind_of_difference_is_listed(leader: NameStore, later: int) -> None:
    with testing.registry() as other:
        other.register_many(["user:lost", "user:payload", "user:same", "user:twice"], "ann")
        copy = _copy(other)
    leader.register_many(["user:missing", "user:same"], "ann")
    leader.register("user:payload", "ann", payload=b"other")
    leader.register("user:twice", "bob")
    for number in range(later):
        leader.register(f"user:later{number}", "eve")
    found = [(own or leaders).name for own, leaders in differences(copy, leader)]
    assert found == ["user:lost", "user:missing", "user:payload", "user:twice"]


def test_a_lost_name_that_is_granted_again_later_is_listed(leader: NameStore) -> None:
    with testing.registry() as other:
        other.register("user:twice", "ann")
        copy = _copy(other)
    leader.register("user:first", "eve")
    leader.register("user:twice", "bob")
    assert ("ann", "bob") in [(a.owner, b.owner) for a, b in differences(copy, leader) if a]
