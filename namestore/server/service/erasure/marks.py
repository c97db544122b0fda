"""Remembers for a day which owners and scopes an erasure has found.

Staff erase Alice, and then repeat the command, or their client retries it. The registry has nothing
of Alice by then, just as if the owner were mistyped. Steps leave no trace, so an erasure proposes a
*mark* together with its first step for an owner. A later erasure that sees the mark has found her.

A repetition that has found her by that mark alone proposes a new mark with its last steps. So a job
can repeat an incomplete erasure for weeks.

A mark is a command without an effect: it abandons a version that no policy reaches. The registry
remembers its answer under its request id, like that of any request, so marks need no new command.
A last step under another id would do too, but would make the nodes purge their files too early.

The request id has three hashes: of the owner or the scope, of the erasure's namespace, and of the
attempt. Because of the third, each attempt that finds something begins a new day, even a retry.

Nodes of different releases read each other's marks, so the prefix and the first two hashes are a
stored format. No node reads the third hash.
"""

from collections.abc import Iterator
from hashlib import blake2b
from typing import Literal

from namestore.server.core import keys
from namestore.server.core.commands import AbandonPolicy, Erase
from namestore.server.core.queries import View
from namestore.server.core.values import encode

type Subject = tuple[Literal["owner", "scope"], str]

_PREFIX = b"found:"
_HASH_BYTES = 12
_UNREACHED_VERSION = 2**62


def mark_of(subject: Subject, last_step: Erase, applied_index: int) -> AbandonPolicy:
    """Returns the command that marks an owner or a scope as found.

    Args:
        subject: The owner or the scope.
        last_step: The last step of the erasure's first owner.
        applied_index: That of the view in which the subject was found.
    """
    attempt = last_step.request_id, applied_index
    hashes = map(_hash, (subject, last_step.namespace, attempt))
    request_id = _PREFIX + b"".join(hashes)
    return AbandonPolicy(request_id, namespace="erasure", version=_UNREACHED_VERSION)


class Marks:
    """The marks that count for an erasure in `namespace`, or in all namespaces if that is empty.

    A mark from another single namespace does not count. Staff erase Alice in `user`, and then in
    `emails` instead of `email`. That second erasure must not succeed.
    """

    def __init__(self, namespace: str) -> None:
        self._namespaces = {_hash(namespace), _hash("")} if namespace else None
        self._subjects: set[bytes] = set()

    def read(self, view: View) -> Iterator[None]:
        """Reads the marks in a view. Yields wherever the caller may pause."""
        start = keys.OUTCOME_PREFIX + _PREFIX
        for key, _ in view.scan(start, start):
            hashes = key.removeprefix(start)
            subject, namespace = hashes[:_HASH_BYTES], hashes[_HASH_BYTES : 2 * _HASH_BYTES]
            # An application can choose any request id, but its key then ends with a namespace.
            is_mark = key.endswith(keys.scoped_id(b"", ""))
            if is_mark and (self._namespaces is None or namespace in self._namespaces):
                self._subjects.add(subject)
            yield None

    def __contains__(self, subject: Subject) -> bool:
        return _hash(subject) in self._subjects


def _hash(value: object) -> bytes:
    return blake2b(encode(value), digest_size=_HASH_BYTES).digest()
