"""Slugs for posts: the candidates to try, and their order.

Invariant: a slug that its author chose is never replaced, unless it looks like a generated one.
"""

from __future__ import annotations

import hashlib
import os
import re
from collections.abc import Callable, Iterator
from itertools import islice

from namestore.rpc.refusals import Refusal

ABBREVIATION_DIGITS_MIN = 7
SHA_DIGITS = 40

_SHA = re.compile(r"[0-9a-f]{7,40}")


def looks_like_sha(slug: str) -> bool:
    """Returns True for 7 to 40 lower-case hexadecimal digits, like a SHA-1 or its abbreviation."""
    return _SHA.fullmatch(slug) is not None


def fresh_sha() -> str:
    """Returns a random SHA-1: 40 lower-case hexadecimal digits."""
    return hashlib.sha1(os.urandom(32), usedforsecurity=False).hexdigest()


def slug_candidates(
    slug: str | None, *, short: bool, attempts: int, generate: Callable[[], str]
) -> Iterator[str]:
    """Returns the slugs to try, in order.

    Args:
        slug: The author's choice. If it looks like a SHA, it is the first candidate, otherwise the
            only one. None: all candidates are generated.
        short: Try 7 digits of a SHA, then 8 and so on, instead of all 40.
        attempts: The maximum number of candidates.
        generate: Returns a SHA of 40 digits.
    """
    if slug is not None and not looks_like_sha(slug):
        return iter((slug,))
    return islice(_unlimited(slug, short, generate), attempts)


def ends_search(candidate: str, slug: str | None, refusal: Refusal, *, short: bool) -> bool:
    """Returns True if no further candidate would be granted after this refusal.

    Args:
        candidate: The slug that was refused.
        slug: The author's choice, or None.
        refusal: The reason.
        short: As in `slug_candidates`.
    """
    if slug is not None and not looks_like_sha(slug):
        return True
    # All generated slugs of 40 digits have the same form, so the policy refuses them all.
    is_whole = not short and candidate != slug
    return not refusal.another_name_helps or (refusal is Refusal.INVALID_BY_POLICY and is_whole)


def _unlimited(slug: str | None, short: bool, generate: Callable[[], str]) -> Iterator[str]:
    if slug is not None:
        yield slug
    while True:
        sha = generate()
        if not short:
            yield sha
            continue
        for digits in range(ABBREVIATION_DIGITS_MIN, SHA_DIGITS + 1):
            yield sha[:digits]
