"""Continuous backups: an archive in an object store, and the restoration of registries from it."""

from namestore._platform import server_packages  # noqa: F401
