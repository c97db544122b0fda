"""namestore.server.core.queries: on PostgreSQL, each read of the store can be a round trip."""

from unittest.mock import Mock

from namestore.server.core.queries import sharing_keys
from tests.support.registry_driver import RegistryDriver


def test_the_unique_keys_of_all_names_are_read_together() -> None:
    view = RegistryDriver().view()
    watched = Mock(wraps=view, meta=view.meta)
    assert (
        sharing_keys(watched, {f"user:{local_part}": [(1, local_part)] for local_part in "abc"})
        == []
    )
    assert watched.get_many.call_count == 1
