"""The pytest fixture `namestore`, which pytest finds by this package's entry point.

Every run of pytest imports this module. Therefore, the fixture imports the registry only when used.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from namestore.testing import MemoryStore


@pytest.fixture
def namestore() -> Iterator[MemoryStore]:
    """An empty registry in memory: a `namestore.testing.MemoryStore`."""
    from namestore.testing import registry

    with registry() as store:
        yield store
