"""Where `namestore.testing` and the app for Django meet, without importing each other.

The first needs `namestore[server]`, and the second needs Django.
"""

from collections.abc import Callable

from namestore.client.sync_client import NameStore

# The registries whose blocks have not ended, oldest first. The fields for Django use the last one.
OPEN: list[NameStore] = []
# The functions that get each new registry before its test does.
PREPARATIONS: set[Callable[[NameStore], None]] = set()


def has(names: object) -> bool:
    """Returns True for a client of an open registry, blocking or for asyncio."""
    return any(names in (each, each._names) for each in OPEN)
