"""Slugs for posts: the candidates to try, and their order.

Invariant: a slug that its author chose is never replaced, unless it is a whole SHA.
"""

from __future__ import annotations

import hashlib
import re
import unicodedata
from collections.abc import Callable, Iterator
from itertools import chain, count, islice

from anyascii import anyascii

from namestore.errors import ConfigError

# An application's own function from a title to a slug.
Slugify = Callable[[str], str]

ABBREVIATION_DIGITS_MIN = 7
SHA_DIGITS = 40
ATTEMPTS = 16
# The default length of Django's SlugField.
TITLE_SLUG_CHARS_MAX = 50

_SHA = re.compile(rf"[0-9a-f]{{{SHA_DIGITS}}}")
_APOSTROPHES = re.compile("['`\u2019]")


def is_chosen(slug: str | None) -> bool:
    """Returns True for a slug that must not be replaced: it is neither empty nor a whole SHA."""
    return bool(slug) and _SHA.fullmatch(slug or "") is None


def slugify(title: str) -> str:
    """Returns the letters and digits of a title in lower-case ASCII, with hyphens between words.

    Other scripts are transliterated. The result is empty if the title has no letter or digit.
    """
    title = _APOSTROPHES.sub("", title)
    # Symbols are left out, because anyascii would spell out their names.
    words = "".join(char if unicodedata.category(char)[0] in "LMN" else " " for char in title)
    return "-".join(re.findall("[a-z0-9]+", _APOSTROPHES.sub("", anyascii(words)).lower()))


def slug_candidates(
    slug: str | None,
    *,
    title: str = "",
    seed: bytes,
    short: bool = False,
    attempts: int = ATTEMPTS,
    length_max: int = TITLE_SLUG_CHARS_MAX,
    make_slug: Slugify | None = None,
) -> list[str]:
    """Returns the slugs to try, in order. The same arguments always give the same slugs.

    Args:
        slug: The author's choice, which is the only candidate. A whole SHA is only the first one.
            None or empty: all candidates are generated.
        title: Generate slugs from it: hello, hello-2 to hello-9, then hello- with an abbreviated
            SHA. If it has no letter or digit, the slugs are SHAs.
        seed: Random bytes, from which the SHAs are derived.
        short: Try 7 digits of a SHA, then 8 and so on, instead of all 40.
        attempts: The maximum number of candidates.
        length_max: The maximum length of a slug from a title, in characters; at least 16.
        make_slug: Replaces `slugify`.

    Raises:
        ConfigError: `make_slug` did not return a text.
    """
    if slug and is_chosen(slug):
        return [slug]
    shas = (hashlib.sha1(b"%b/%d" % (seed, n), usedforsecurity=False).hexdigest() for n in count())
    generated: Iterator[str] = shas
    words = title and (make_slug or slugify)(title)
    if not isinstance(words, str):
        raise ConfigError(f"slugify returned {words!r}; return a text, which may be empty")
    if words:
        generated = _from_title(words, shas, length_max)
    elif short:
        lengths = range(ABBREVIATION_DIGITS_MIN, SHA_DIGITS + 1)
        generated = (sha[:digits] for sha in shas for digits in lengths)
    return list(islice(chain([slug] if slug else [], generated), attempts))


def _from_title(words: str, shas: Iterator[str], length_max: int) -> Iterator[str]:
    def ending_in(suffix: str) -> str:
        room = length_max - len(suffix)
        if len(words) <= room:
            return words + suffix
        return (words[: room + 1].rpartition("-")[0] or words[:room]) + suffix

    yield ending_in("")
    for number in range(2, 10):
        yield ending_in(f"-{number}")
    for sha in islice(shas, 3):
        yield ending_in(f"-{sha[:ABBREVIATION_DIGITS_MIN]}")
    # The policy may refuse every slug with this title, for its length or for a reserved word.
    for sha in shas:
        yield sha[:ABBREVIATION_DIGITS_MIN]
