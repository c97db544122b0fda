"""The errors with which a node stops. They extend the tree of `namestore.errors`, but are private.

Callers never receive them over the network. A caller of an embedded registry can catch the errors
of the disk as `StorageError`.
"""

from namestore.errors import NamestoreError, StorageError


class DiskDamaged(StorageError):
    """Data on disk is damaged. The message names the file, the problem and the remedy."""


class StateDiverged(StorageError):
    """This node's state differs from that of the majority, or a new cluster has replaced its own.

    It stops, and keeps its files.
    """


class DiskFailed(StorageError):
    """A write or sync failed. It is never retried; the process stops."""


class MemberRemoved(NamestoreError):
    """This node was removed from its cluster; the process stops."""
