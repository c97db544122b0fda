"""Registers the name that a request needs.

All names and request ids are derived from the original request. A retry, even by another instance
or after a crash, tries the same names in the same order and ends at the one that was granted.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Any, Protocol

from namestore.client.slugs import slug_candidates
from namestore.client.values import NameRecord, RegisterResult
from namestore.errors import OutcomeUnknown, Unavailable

SLUG_ATTEMPTS = 16
ANONYMOUS = "anonymous"


class Names(Protocol):
    """The part of `namestore.aio.NameStore` that the blog uses."""

    async def register(
        self, name: str, owner: str = "", *, request_id: bytes | None = None
    ) -> RegisterResult: ...

    async def lookup(self, name: str) -> NameRecord | None: ...


def request_id_of(route: str, key: str) -> bytes:
    """The request id for an Idempotency-Key sent to `route`.

    It includes the route, so one key used for a sign-up and for a post means two requests.
    """
    return hashlib.sha256(f"blog {route} {key}".encode()).digest()[:16]


async def register(
    names: Names, kind: str, content: dict[str, Any], request_id: bytes
) -> RegisterResult:
    """Registers the user's name, or a slug for the post.

    For most applications, `NameStore.register_slug` does the same in one call. It generates random
    SHAs, so a retry after a lost answer can register a second one. Here a retry must find the same
    post, so the SHAs are derived from the request.

    Returns:
        The result for the first granted name, or for the last refused one.

    Raises:
        OutcomeUnknown: The retry failed as well.
        NamestoreError: Any other error of the client.
    """
    if kind == "user":
        return await _ask(names, f"user:{content['username']}", request_id.hex(), request_id)
    owner = content["author_id"] or ANONYMOUS
    result: RegisterResult | None = None
    for attempt, slug in enumerate(candidate_slugs(content["slug"], request_id)):
        identity = _derived(request_id, "candidate", attempt)[:16]
        result = await _ask(names, f"post:{slug}", owner, identity)
        if result:
            break
    if result is None:
        raise ValueError("no slug to try")
    return result


def candidate_slugs(slug: str | None, request_id: bytes) -> Iterator[str]:
    """The slugs to try, in order: only one if the author chose it and it is not like a SHA."""
    return iter(slug_candidates(slug, seed=request_id, attempts=SLUG_ATTEMPTS))


async def _ask(names: Names, name: str, owner: str, request_id: bytes) -> RegisterResult:
    """Registers a name, and retries once with the same id if the outcome is unknown.

    The retry is safe: if the first attempt was granted the name, so is the second. With a new id it
    would be refused because of the first.
    """
    try:
        return await names.register(name, owner, request_id=request_id)
    except OutcomeUnknown as unknown:
        try:
            return await names.register(name, owner, request_id=request_id)
        except Unavailable:
            # Only the second attempt was certainly not applied.
            raise unknown from None


def _derived(request_id: bytes, purpose: str, number: int) -> bytes:
    text = f"{request_id.hex()} {purpose} {number}"
    return hashlib.sha1(text.encode(), usedforsecurity=False).digest()
