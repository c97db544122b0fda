"""Replication: the Raft algorithm, its transport, and `RaftEngine`, which the server uses."""

from namestore._platform import server_packages  # noqa: F401
