"""A node's storage: the Raft log (WAL), the state in RocksDB, and the data directory of both."""

from namestore._platform import server_packages  # noqa: F401
