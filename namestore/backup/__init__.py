"""Continuous backups: an archive in an object store, and the restoration of registries from it."""

from namestore import _needs_server  # noqa: F401
