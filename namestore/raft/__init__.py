"""Replication: the Raft algorithm, its transport, and `Engine`, the interface for the server."""

from namestore import _needs_server  # noqa: F401
