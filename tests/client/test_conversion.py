"""Answers have the types that the documents promise."""

from namestore.client.values.conversion import known_member
from namestore.client.values.names import Ending, EventKind
from namestore.v1.registry_pb2 import Event


def test_two_enumerations_with_equal_texts_get_their_own_members() -> None:
    """A history and a feed read the same numbers, and callers compare the members with `is`."""
    assert known_member(Event.Kind, Event.RELEASED, Ending.OTHER) is Ending.RELEASED
    assert known_member(Event.Kind, Event.RELEASED, EventKind.OTHER) is EventKind.RELEASED
