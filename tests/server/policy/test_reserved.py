"""Which local parts are reserved words, or look like them."""

import re
from collections.abc import Callable

import pytest

from namestore.errors import InvalidRequest
from namestore.server.policy.reserved import (
    Hit,
    Reserved,
    fold,
    read_words,
    shipped_words,
    squeeze,
)


def _find(word: str, local_part: str, squeezes: bool = False) -> Hit | None:
    return Reserved([word], squeezes).find(local_part, local_part)


def _meet(reserved: Reserved, local_part: str) -> Hit | None:
    return reserved.find(local_part, local_part)


# Word: what it is met by, what looks like it, and what it is not met by.
MET = {
    "admin": ("admin Admin", "\u0430dmin adrnin \uff41dmin", "admins"),
    # Disguises, which count from five letters on.
    "moderator": ("moderator", "\u1e43oderator m\u00f6derator m0derat\u00f8r", "moderators"),
    "files": ("files", "f1les flies f\u00efl\u00e9s fi\u0142es", "fties"),
    "l\u00e9gal": ("L\u00c9GAL", "legal iegai", ""),
    "staff-*": ("staff-x", "st\u1ea1ff-x", "st\u1ea1ffx"),
    "*-admin": ("x-admin", "x-adm1n x-adm\u00edn", "xadm1n"),
    "mail": ("mail", "mai1", "ma1l mali ma\u00efl"),
    "all-*": ("all-x", "a11-x", "ali-x"),
    "ADMIN": ("admin", "\u0410DMIN", ""),
    "zoe\u0301": ("zo\u00e9", "", "zoe"),
    "stra\u00dfe": ("strasse", "", "strase"),
    "login": ("Login log-in l.o_gin'", "1ogin Iogin 1og-in log\u2010in", "log+in logins"),
    "admin*": ("admin administrator", "\u0430dmin-1", "xadmin"),
    "*admin": ("sysadmin", "x-\u0430dmin", "admins"),
    "*admin*": ("the-admin-1", "x\u0430dmin1", "admi"),
    "a*n": ("an a-n", "", "na"),
    "a*b*c": ("a-b-b-c", "", "acb"),
    "a**b": ("ab", "", "a"),
    "ns?": ("ns1", "", "ns ns10"),
    "??": ("ab", "", "a"),
    "a?c*e": ("abcde", "", "ace"),
    "m*": ("mx", "rnx", "n"),
    "?m": ("xm", "xrn", "m"),
    "adm?n": ("admin", "\u0430dmin", "admn"),
    "*@example.org": ("x@example.org", "", "x@example.com"),
    "a.b": ("a.b", "", "axb"),
    "a+": ("a+", "", "aa"),
    "[a]": ("[a]", "", "a"),
}


@pytest.mark.parametrize("word", tuple(MET))
def test_a_word_matches_its_wildcards_and_look_alikes(word: str) -> None:
    """Case is ignored. `*` matches any characters, and `?` matches one."""
    same, alike, others = (local_parts.split() for local_parts in MET[word])
    assert {_find(word, local_part) for local_part in same} == {Hit(word, looks_only=False)}
    assert {_find(word, local_part) for local_part in alike} <= {Hit(word, looks_only=True)}
    assert {_find(word, local_part) for local_part in others} <= {None}


@pytest.mark.parametrize(
    ("word", "local_part"),
    (("*n", "adam"), ("r*", "mike"), ("??", "m"), ("?n", "m"), ("a?n", "am"), ("*r?", "am")),
)
def test_a_wildcard_matches_whole_characters(word: str, local_part: str) -> None:
    """An m looks like rn as a whole: no part of it looks like n."""
    assert _find(word, local_part) is None


@pytest.mark.parametrize(
    ("word", "local_part", "hit"),
    (
        ("admin", "ad-min", True),
        ("admin", "ad_m.in", True),
        ("no-reply", "noreply", True),
        ("no-reply", "n\u043e.reply", True),
        ("admin*", "ad-ministrator", True),
        ("??", "a-b", True),
        ("admin-*", "adminah", False),
        ("admin-*", "admin-ah", True),
        ("??", "a-bc", False),
    ),
)
def test_words_are_squeezed_where_local_parts_are(word: str, local_part: str, hit: bool) -> None:
    assert bool(_find(word, local_part, squeezes=True)) == hit
    assert _find("admin*", "ad-min", squeezes=False) is None


@pytest.mark.parametrize("word", ("*", "**", "?*", "\u200b", "*\u200b*", "a\0"))
def test_a_word_of_only_stars_is_refused(word: str) -> None:
    with pytest.raises(InvalidRequest, match=r"policy\.reserved"):
        Reserved([word], squeezes=False)


@pytest.mark.parametrize("squeezes", (False, True))
def test_many_wildcards_take_no_exponential_time(squeezes: bool) -> None:
    word = "*a" * 30 + "*x*b"
    reserved = Reserved([word], squeezes)
    assert _meet(reserved, "a" * 500 + "b") is None
    assert _meet(reserved, "\u0430" * 150 + "b") is None
    assert _meet(reserved, "a" * 500 + "xb") == Hit(word, looks_only=False)
    assert _meet(reserved, "\u0430" * 150 + "xb") == Hit(word, looks_only=True)


def test_words_are_not_regular_expressions() -> None:
    for char in map(chr, range(0x21, 0x7F)):
        if re.match(r"\w|[*?]", char):
            continue
        reserved = Reserved([f"a{char}*", f"*{char}z", f"q{char}q"], squeezes=True)
        assert _meet(reserved, f"a{char}x")
        assert _meet(reserved, f"x{char}z")
        assert _meet(reserved, f"q{char}q")
        assert _meet(reserved, "axx") is None


@pytest.mark.parametrize(
    ("form", "local_parts"),
    (
        (fold, "Alice ALICE alice"),
        (fold, "stra\u00dfe STRASSE"),
        (fold, "\u03a3 \u03c2 \u03c3"),
        (fold, "zo\u00c9 zoe\u0301"),
        (fold, "\u03b1\u0345\u0301 \u03b1\u0301\u0345"),  # canonically equivalent
        (squeeze, "foo-bar foo_bar foo.bar Foobar foo-.-bar -foo-bar-"),
        (squeeze, "- ... _"),
    ),
)
def test_folding_ignores_case_and_squeezing_ignores_punctuation(
    form: Callable[[str], str], local_parts: str
) -> None:
    assert len({form(local_part) for local_part in local_parts.split()}) == 1


def test_words_are_read_one_per_line() -> None:
    assert read_words("b # so\n\n# no\n  a*\r\nb\n") == ("a*", "b")


def test_the_built_in_words_cover_common_roles_and_paths() -> None:
    words = set(shipped_words())
    rfc_2142 = "info marketing sales support abuse noc security postmaster hostmaster usenet news"
    assert words >= {*rfc_2142.split(), "webmaster", "www", "uucp", "ftp"}
    assert words >= {"admin", "root", "api", "login", "null", "xn--*", "*-admin"}
    assert all(word == word.lower() and " " not in word for word in words)
