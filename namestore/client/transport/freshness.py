"""Lets a client read its own writes at any node, by the highest revision that it has seen.

Invariant: unless the caller gives its own `min_revision`, a stale read returns no older state than
any answer that the client had received from the same cluster before the call.
"""

import logging
from copy import copy
from typing import Any

from namestore.client.transport.interfaces import Failure
from namestore.errors import InvalidRequest
from namestore.v1 import registry_pb2 as pb
from namestore.v1.cluster_pb2 import StatusResponse

_log = logging.getLogger("namestore.client")


class SeenRevision:
    """The highest revision that a client has seen. All its event loops share it.

    It has no lock, which a forked child could inherit while it is held. Nor can it compare and
    then assign: in a free-threaded Python, a lower revision could overwrite a higher one. So it
    keeps a set, from which a thread removes only revisions below one that it has found there.
    """

    __slots__ = ("_cluster_id", "_revisions")

    def __init__(self) -> None:
        self._revisions = {0}
        self._cluster_id = ""

    @property
    def revision(self) -> int:
        """The highest revision so far."""
        return max(self._revisions.copy())  # copying is atomic, but iterating is not

    def note(self, revision: int) -> None:
        """Records the revision of an answer."""
        revisions = self._revisions
        revisions.add(revision)
        known = revisions.copy()
        known.remove(max(known))
        revisions -= known

    def note_cluster(self, cluster_id: str) -> None:
        """Records the cluster of a node that serves. Another cluster has its own revisions."""
        if cluster_id:
            if self._cluster_id not in ("", cluster_id):
                self._revisions = {0}
            self._cluster_id = cluster_id

    def resets(self, failure: Failure) -> bool:
        """Goes back to the cluster's revision if a node says that it never reached ours.

        That happens if the cluster was replaced behind a proxy that kept the connection.
        """
        if not isinstance(failure, InvalidRequest):
            return False
        newest = failure.metadata.get("newest_revision", "")
        if not newest.isdecimal():
            return False
        if int(newest) < self.revision:
            _log.warning("revision.reset seen=%d newest=%s", self.revision, newest)
            self._revisions = {int(newest)}
        return True


def is_stale(request: Any) -> bool:
    """True if the request is a stale read."""
    if hasattr(request, "stale"):
        return bool(request.stale)
    return getattr(request, "consistency", None) == pb.STALE


def follows_seen(request: Any) -> bool:
    """True for a stale read whose caller has left `min_revision` to the client."""
    return is_stale(request) and bounds_of(request)[1] is None


def bounds_of(request: Any) -> tuple[float | None, int | None]:
    """Returns `max_staleness` of a stale read in seconds, and `min_revision`. None: not given."""
    if hasattr(request, "stale"):
        return request.max_staleness, request.min_revision
    return (
        request.max_staleness.ToNanoseconds() / 1e9 if request.HasField("max_staleness") else None,
        request.min_revision if request.HasField("min_revision") else None,
    )


def with_min_revision(request: Any, revision: int) -> Any:
    """Returns a copy of a stale read with this `min_revision`."""
    bounded = copy(request)
    bounded.min_revision = revision
    return bounded


def revision_of(request: Any, answer: Any) -> int:
    """Returns the highest revision in an answer; 0 if it shows nothing of the registry."""
    kind = type(answer)
    if kind is pb.LookupManyResponse:
        return int(answer.results[0].revision) if answer.results else 0
    if kind is pb.RegisterManyResponse:
        revisions = [result.revision for result in answer.results]
        if granted := len(request.names) + len(request.requests) - len(revisions):
            revisions.append(answer.granted.first_revision + granted - 1)
        return max(revisions, default=0)
    return 0 if kind is StatusResponse else getattr(answer, "revision", 0)
