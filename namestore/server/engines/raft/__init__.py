"""Replication: the Raft algorithm, its transport, and `Engine`, the interface for the server."""

from namestore._platform import server_packages  # noqa: F401
