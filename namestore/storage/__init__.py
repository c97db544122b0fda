"""A node's storage: the Raft log (WAL), the state in RocksDB, and the data directory of both."""

from namestore import _needs_server  # noqa: F401
