"""namestore.server.policy.profiles: the canonical forms exact, slug, username and email."""

import gzip
import json
import re
import sys
import unicodedata
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import sha256
from pathlib import Path
from typing import Any

import precis_i18n
import pytest

from namestore.api.names import normalized_name
from namestore.errors import InvalidName, InvalidRequest
from namestore.policy import EMAIL_FIELDS, Policy, PolicyReason, Profile
from namestore.server.policy.confusables import (
    find_odd_mark,
    mixes_numbers,
    mixes_scripts,
    skeleton,
)
from namestore.server.policy.profiles import (
    canonical_domain,
    canonical_exact,
    canonical_slug,
    canonical_username,
    email_form,
    plain_letters,
)

# From the source distribution of precis-i18n 1.1.2, unchanged; its licence stands beside it.
VECTORS = Path(__file__).parent / "data" / "precis-1.1.2-golden.json.gz"
VECTORS_SHA256 = "266dc48fd6584d2e1ab68538d74dbec2e7d34cf8e06e97a1b1d6693a4c830458"
# Unicode's conformance tests of UTS #46, unchanged; see
# namestore/server/policy/data/LICENSE-UNICODE.txt.
IDNA_TESTS = Path(__file__).parent / "data" / "IdnaTestV2-17.0.0.txt.gz"
PLAIN = email_form(Policy(Profile.EMAIL))
# Different marks that are drawn below their letter.
_BELOW = "".join(
    char for char in map(chr, range(0x300, 0x1000)) if unicodedata.combining(char) == 220
)


def _reason(refused: pytest.ExceptionInfo[InvalidName]) -> str:
    return refused.value.metadata["policy_reason"]


def _is_readable(text: str) -> bool:
    return not (mixes_scripts(text) or mixes_numbers(text) or find_odd_mark(text))


def _username_vectors() -> Iterator[dict[str, Any]]:
    data = gzip.decompress(VECTORS.read_bytes())
    assert sha256(data).hexdigest() == VECTORS_SHA256
    known = float(unicodedata.unidata_version.rpartition(".")[0])
    for entry in json.loads(data):
        newer = entry.get("unicode_version", 0) > known
        if entry["profile"] == "UsernameCaseMapped" and not newer:
            yield entry


# -- what each form refuses ----------------------------------------------------------------------

# Local parts without spaces, between spaces; or a list of them.
REFUSED: dict[tuple[Callable[[str], str], PolicyReason], str | list[str]] = {
    (canonical_exact, PolicyReason.FORBIDDEN_CHARACTER): ["a\nb", "a\x7f", "\ud800", "\u0378"],
    (canonical_exact, PolicyReason.TOO_LONG): "\u00e9" * 257,
    # RFC 8265, 3.5, table 2, and what people try: spaces, and what is invisible.
    (canonical_username, PolicyReason.FORBIDDEN_CHARACTER): (
        "henry\u2163 \u265a a\u200bb a\u200db a\u202eb a\u00adb a\x00 \U0001f600 \u017f \ufb01 "
        "\u2474 \ud800 \u0378"
    ),
    (canonical_username, PolicyReason.BAD_FORM): "\u05d0* \u05d0a a\u05d0",
    # No public mail system takes these, quotes, comments, literals and one-word domains included.
    (PLAIN, PolicyReason.BAD_FORM): (
        "ann @x.org a@ a@localhost a@[127.0.0.1] a@127.0.0.1 a@x.org. a@x..org a@-x.org a@x_y.org "
        f"a@xn--a.org a@{'b' * 64}.org a@{'b.' * 126}org a@\u2665.org .a@x.org a.@x.org a..b@x.org"
    ),
    (PLAIN, PolicyReason.FORBIDDEN_CHARACTER): (
        '"a"@x.org a(b)@x.org a@b@x.org a,b@x.org <a@x.org a\uff20b@x.org a\u200bb@x.org '
        "ann@gmai\u0307l.com ann@GMA\u0130L.com"
    ),
    (PLAIN, PolicyReason.MIXED_SCRIPTS): "p\u0430ypal@x.org",
    (PLAIN, PolicyReason.TOO_LONG): (
        f"{'a' * 65}@x.org {'a' * 64}@{'b' * 60}.{'c' * 60}.{'d' * 60}.example"
    ),
}
SPACES = ["foo bar", " a", "a\u00a0b"]


@pytest.mark.parametrize(
    ("form", "local_part", "reason"),
    [
        (form, local_part, reason)
        for (form, reason), local_parts in REFUSED.items()
        for local_part in (local_parts.split(" ") if isinstance(local_parts, str) else local_parts)
    ]
    + [(canonical_username, local_part, PolicyReason.FORBIDDEN_CHARACTER) for local_part in SPACES]
    + [
        (PLAIN, local_part + "@x.org", PolicyReason.FORBIDDEN_CHARACTER)
        for local_part in SPACES[:2]
    ],
)
def test_an_invalid_local_part_is_refused_with_a_reason(
    form: Callable[[str], str], local_part: str, reason: PolicyReason
) -> None:
    with pytest.raises(InvalidName) as refused:
        form(local_part)
    assert _reason(refused) == reason
    assert refused.value.message.isprintable()


# -- exact ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "local_part", ("Alice", "a b", "zoe\u0301", "\u212b", "a:b", "~", "\U0001f600")
)
def test_the_profile_exact_matches_having_no_policy(local_part: str) -> None:
    """A namespace with the profile `exact` has the names it had without a policy."""
    assert f"x:{canonical_exact(local_part)}" == normalized_name(f"x:{local_part}")


# -- slug ----------------------------------------------------------------------------------------


def test_slug_lowercases_letters() -> None:
    """Nothing else of a slug is changed."""
    for local_part in ["hello", "Hello-World", "a-1-b", "7", "2026-11-20"]:
        assert canonical_slug(local_part) == local_part.lower()


@pytest.mark.parametrize(
    ("local_part", "reason", "said"),
    (
        ("-a", PolicyReason.BAD_FORM, "a hyphen first"),
        ("a-", PolicyReason.BAD_FORM, "a hyphen last"),
        ("-", PolicyReason.BAD_FORM, "a hyphen first"),
        ("a--b", PolicyReason.BAD_FORM, "two hyphens in a row at position 2"),
        ("a b", PolicyReason.FORBIDDEN_CHARACTER, "a space at position 2"),
        ("a_b", PolicyReason.FORBIDDEN_CHARACTER, "'_' at position 2"),
        ("a\n", PolicyReason.FORBIDDEN_CHARACTER, "U+000A"),
        ("zo\u00e9", PolicyReason.FORBIDDEN_CHARACTER, "LATIN SMALL LETTER E WITH ACUTE"),
        ("\u212a", PolicyReason.FORBIDDEN_CHARACTER, "KELVIN SIGN"),
        ("\uff11", PolicyReason.FORBIDDEN_CHARACTER, "FULLWIDTH DIGIT ONE"),
        ("\u0130", PolicyReason.FORBIDDEN_CHARACTER, "DOT ABOVE"),
    ),
)
def test_slug_refuses_other_characters_and_gives_their_position(
    local_part: str, reason: PolicyReason, said: str
) -> None:
    """It never drops accents or replaces spaces. Letters that lowercase to ASCII are refused
    too."""
    with pytest.raises(InvalidName) as refused:
        canonical_slug(local_part)
    assert _reason(refused) == reason
    assert said in refused.value.message


# -- username ------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("local_parts", "canonical"),
    (
        # RFC 8265, 3.5, table 1: what a username may be.
        ("juliet@example.com", "juliet@example.com"),
        ("fu\u00dfball FU\u00dfBALL", "fu\u00dfball"),
        ("\u03a3 \u03c3", "\u03c3"),
        ("\u03c2", "\u03c2"),
        # Case, width and normalisation.
        ("Juliet \uff2a\uff55\uff4c\uff49\uff45\uff54", "juliet"),
        ("zoe\u0301 ZOE\u0301", "zo\u00e9"),
        ("\u212aelvin", "kelvin"),
        ("a!#$%&'()*+,-./:;<=>?@[]^_`{|}~", "a!#$%&'()*+,-./:;<=>?@[]^_`{|}~"),
    ),
)
def test_username_has_the_canonical_form_of_rfc_8265(local_parts: str, canonical: str) -> None:
    assert {canonical_username(local_part) for local_part in local_parts.split()} == {canonical}


def test_the_ascii_fast_path_agrees_with_the_precis_library() -> None:
    precis = precis_i18n.get_profile("UsernameCaseMapped")
    for char in map(chr, range(128)):
        for local_part in (char, f"a{char}", f"{char}B", f"1{char}{char}z"):
            try:
                expected = precis.enforce(local_part)
            except UnicodeEncodeError:
                with pytest.raises(InvalidName):
                    canonical_username(local_part)
            else:
                assert canonical_username(local_part) == expected


def test_username_agrees_with_the_vectors_of_the_precis_library() -> None:
    count = 0
    for entry in _username_vectors():
        local_part = entry["input"]
        expected = entry["output"]
        if not local_part:
            continue
        if (
            plain_letters(local_part) != local_part
        ):  # Unicode's default case mapping leaves a dot that is not seen
            continue
        if expected is not None and _is_readable(expected):
            assert canonical_username(local_part) == expected
        else:
            with pytest.raises(InvalidName):
                canonical_username(local_part)
        count += 1
    assert count > 250


def _steps(form: Callable[[str], str], local_part: str) -> int:
    """Counts the function calls for a name. Unlike time, they do not depend on the machine."""
    events: list[str] = []
    sys.setprofile(lambda frame, event, argument: events.append(event))
    try:
        with suppress(InvalidName):
            form(local_part)
    finally:
        sys.setprofile(None)
    return len(events)


@pytest.mark.parametrize(
    ("form", "local_part"),
    (
        (canonical_username, lambda n: "\u30fb" * n + "\u4e00"),
        (canonical_username, lambda n: "\u0627" + "\u0660\u0661" * n),
        (canonical_username, lambda n: "\u0627" + "\u06f0" * n),
        (canonical_domain, lambda n: "\u0627" + "\u0660" * n + ".org"),
        (skeleton, lambda n: "i" + _BELOW[: n // 5] + "\u0307" * n),
    ),
)
def test_work_is_linear_in_the_length_of_a_local_part(
    form: Callable[[str], str], local_part: Callable[[int], str]
) -> None:
    """Some rules would examine the whole local part again for each of its characters."""
    _steps(form, local_part(5))  # loads the tables
    assert _steps(form, local_part(200)) < 2.2 * _steps(form, local_part(100))


def test_username_allows_one_script_or_latin_with_east_asian_scripts() -> None:
    """This is the level "highly restrictive" of UTS #39."""
    # Latin, Cyrillic with digits, Hebrew, Arabic.
    alone = "paypal \u0437\u043e\u044f-17 \u05d0\u05d1 \u0627\u0644\u06cc"
    # Han, Japanese, Korean and Bopomofo.
    with_latin = (
        "\u6f22\u5b57kana nihongo\u65e5\u672c\u30ab\u30ca seoul\uc11c\uc6b8 \u6f22\u3105bpmf"
    )
    for local_part in (*alone.split(), *with_latin.split()):
        assert canonical_username(local_part) == unicodedata.normalize("NFC", local_part)


@pytest.mark.parametrize(
    ("local_part", "said"),
    (
        ("p\u0430ypal", "Latin with Cyrillic: U+0430 (CYRILLIC SMALL LETTER A) at position 2"),
        ("\u0430dmin", "Cyrillic with Latin: 'd' at position 2"),
        ("g\u03bfogle", "Latin with Greek"),
        ("\u0430\u0501\u0578", "Cyrillic with Armenian"),
        ("a\u0e01", "Latin with Thai"),
        ("\u3105\u304b", "Bopomofo with Hiragana"),
        ("1\u0430b", "Cyrillic with Latin: 'b' at position 3"),
    ),
)
def test_username_does_not_mix_other_scripts(local_part: str, said: str) -> None:
    """A letter of another script inside a word is how most impersonations are made."""
    with pytest.raises(InvalidName) as refused:
        canonical_username(local_part)
    assert _reason(refused) == PolicyReason.MIXED_SCRIPTS
    assert said in refused.value.message


@pytest.mark.parametrize(
    ("local_part", "canonical"),
    (
        ("\u0130smail", "ismail"),  # Turkish
        ("I\u0307smail", "ismail"),
        ("D\u0130YARBAKIR", "diyarbakir"),
        ("\u039f\u0394\u039f\u03a3", "\u03bf\u03b4\u03bf\u03c2"),  # Greek, with its last letter
        ("STRA\u1e9eE", "stra\u00dfe"),
        ("\u1c92\u1c98\u1c9d", "\u10d2\u10d8\u10dd"),  # Georgian
        # Letters of keyboards that RFC 8264 knows in other characters only.
        ("\u053c\u0587\u0578\u0576", "\u056c\u0565\u0582\u0578\u0576"),  # Armenian
        ("\u0e01\u0e33\u0e1e\u0e25", "\u0e01\u0e4d\u0e32\u0e1e\u0e25"),  # Thai
        # With a tone mark, in either order.
        ("\u0e19\u0e49\u0e33", "\u0e19\u0e4d\u0e49\u0e32"),
        ("\u0e19\u0e49\u0e4d\u0e32", "\u0e19\u0e4d\u0e49\u0e32"),
        ("\u0edd\u0ead\u0e99", "\u0eab\u0ea1\u0ead\u0e99"),  # Lao
    ),
)
def test_special_capital_letters_map_to_their_expected_lower_case(
    local_part: str, canonical: str
) -> None:
    assert canonical_username(local_part) == canonical


@pytest.mark.parametrize(
    ("local_part", "said"),
    (
        ("admi\u0307n", "U+0307 (COMBINING DOT ABOVE), which is invisible"),
        ("i\u0307lker", "is invisible"),
        ("j\u0307an", "is invisible"),
        ("\u012f\u0307", "is invisible"),  # with an ogonek between
        ("al\u0307ce", "is invisible"),  # an l with a dot is an i
        ("a\u0303\u0303", "repeated"),
        ("a\u0301\u0303\u0301", "repeated"),
        ("e\u0300\u0301\u0302\u0303\u0304", "number 5"),
        ("ale\u0335x", "drawn over"),
        ("\u0301a", "not attached to a letter"),
        ("a_\u0332", "not attached to a letter"),
        ("1\u0307", "not attached to a letter"),
        ("ka\u3099", "a different script"),
        ("\u09151\u0968", "digits of two scripts"),
    ),
)
def test_username_refuses_invisible_marks(local_part: str, said: str) -> None:
    """See UTS #39, sections 5.3 and 5.4."""
    with pytest.raises(InvalidName) as refused:
        canonical_username(local_part)
    assert said in refused.value.message
    assert refused.value.message.isprintable()


@pytest.mark.parametrize(
    "local_part",
    (
        "nguy\u1ec5n",  # Vietnamese, two marks on a letter
        "\u0e17\u0e35\u0e48\u0e19\u0e35\u0e48",  # Thai
        "\u0939\u093f\u0928\u094d\u0926\u0940",  # Hindi
        "\u0e9e\u0eb5\u0ec8\u0e99\u0ec9\u0ead\u0e87",  # Lao
        "\u1798\u17b7\u178f\u17d2\u178f",  # Khmer
        "\u1000\u103b\u103d\u1014\u103a\u102f\u1015\u103a",  # Burmese
        "\u0645\u064f\u062d\u064e\u0645\u0651\u064e\u062f",  # Arabic with vowels
        "\u05e9\u05b8\u05c1\u05dc\u05d5\u05b9\u05dd",  # Hebrew with points
        "\u304b\u3099",  # Japanese, decomposed
        "\u012f\u0301",  # Lithuanian
        "\u0254\u0301k\u0254",  # Lingala
        "\u0967\u0968",  # two Hindi digits
    ),
)
def test_marks_of_real_languages_are_accepted(local_part: str) -> None:
    assert canonical_username(local_part) == unicodedata.normalize("NFC", local_part)


# -- email ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("local_part", "canonical"),
    (
        ("ann@example.org", "ann@example.org"),
        ("Ann.B@Example.ORG", "ann.b@example.org"),
        ("ann+news@example.org", "ann+news@example.org"),
        ("a!#$%&'*+/?=^_`{|}~-b@x.org", "a!#$%&'*+/?=^_`{|}~-b@x.org"),
        ("a@b\u00fccher.example", "a@b\u00fccher.example"),
        ("a@xn--bcher-kva.example", "a@b\u00fccher.example"),
        ("a@XN--BCHER-KVA.example", "a@b\u00fccher.example"),
        ("a@BU\u0308CHER.example", "a@b\u00fccher.example"),
        ("a@fa\u00df.de", "a@fa\u00df.de"),
        ("ann@example\u3002org", "ann@example.org"),
        ("ann@mail.example\u3002org", "ann@mail.example.org"),
        ("ann@\uff58\uff0eexample\uff61org", "ann@x.example.org"),
        ("a@sub.sub.x-y.co.uk", "a@sub.sub.x-y.co.uk"),
        (
            "\u0417\u043e\u044f@\u041f\u0440\u0438\u043c\u0435\u0440.\u0440\u0444",
            "\u0437\u043e\u044f@\u043f\u0440\u0438\u043c\u0435\u0440.\u0440\u0444",
        ),
        ("\uff21@x.org", "a@x.org"),
        (f"{'a' * 64}@x.org", f"{'a' * 64}@x.org"),
    ),
)
def test_an_address_is_lowercased_and_its_domain_is_decoded(
    local_part: str, canonical: str
) -> None:
    assert PLAIN(local_part) == canonical
    assert PLAIN(canonical) == canonical


@pytest.mark.parametrize(
    ("rules", "local_part", "canonical"),
    (
        ({"tag": ("Example.org",)}, "ann+news+x@EXAMPLE.org", "ann@example.org"),
        (
            {"tag": ("b\u00fccher.example",)},
            "ann+x@xn--bcher-kva.example",
            "ann@b\u00fccher.example",
        ),
        ({"tag": ("example.org",)}, "ann+news@sub.example.org", "ann+news@sub.example.org"),
        ({"tag": ("*",)}, "ann+news@anywhere.net", "ann@anywhere.net"),
        ({"dotless": ("gmail.com",)}, "A.n.n@gmail.com", "ann@gmail.com"),
        ({"dotless": ("gmail.com",)}, "a.n.n@example.org", "a.n.n@example.org"),
        ({"dotless": ("*",), "tag": ("*",)}, "ann.+news@example.org", "ann@example.org"),
        ({"tag": ("*",)}, "ann.+news@example.org", None),  # a tag hides no dot
        ({"tag": ("*",)}, "+news@example.org", None),
        ({}, "=?x?q?ann?=@example.org", None),  # an encoded word
        ({}, "b.\uff1d?utf-8?q?ann?=@example.org", None),
        ({"tag": ("*",)}, "ann+=?x?q?b?=@example.org", None),
        ({"dotless": ("*",)}, "=.?x?q?ann?=@example.org", None),
        ({}, "a=b?c@example.org", "a=b?c@example.org"),
        ({"any_dots": ("docomo.ne.jp",)}, "a..b.@docomo.ne.jp", "a..b.@docomo.ne.jp"),
        ({"any_dots": ("docomo.ne.jp",)}, "a..b@example.org", None),
        (
            {"aliases": ("googlemail.com=gmail.com",), "dotless": ("gmail.com",)},
            "a.nn@GoogleMail.com",
            "ann@gmail.com",
        ),
    ),
)
def test_tags_and_dots_are_dropped_only_at_configured_domains(
    rules: dict[str, tuple[str, ...]], local_part: str, canonical: str | None
) -> None:
    fields = {
        "email_domain_aliases" if name == "aliases" else f"email_{name}_domains": domains
        for name, domains in rules.items()
    }
    form = email_form(Policy(Profile.EMAIL, **fields))  # type: ignore[arg-type]
    if canonical is None:
        with pytest.raises(InvalidName):
            form(local_part)
    else:
        assert form(local_part) == form(canonical) == canonical


@pytest.mark.parametrize("field", EMAIL_FIELDS)
@pytest.mark.parametrize("domain", ("no domain", "no=domain"))
def test_an_invalid_domain_in_a_policy_is_named_in_the_error(field: str, domain: str) -> None:
    with pytest.raises(InvalidRequest, match=f"^policy.{field}: ") as refused:
        email_form(Policy(Profile.EMAIL, **{field: (domain,)}))  # type: ignore[arg-type]
    assert refused.value.metadata["field"] == f"policy.{field}"


def test_an_alias_of_an_alias_is_refused() -> None:
    """The canonical form would not be a fixed point."""
    with pytest.raises(InvalidRequest, match="both an alias and the target"):
        email_form(Policy(Profile.EMAIL, email_domain_aliases=("a.org=b.org", "b.org=a.org")))


@pytest.mark.full
def test_domains_agree_with_the_uts_46_test_vectors() -> None:
    accepted = 0
    for source, readable, is_valid in _idna_tests():
        try:
            found = canonical_domain(source)
        except InvalidName:
            continue  # stricter than UTS #46: a dot, IDNA 2008, no marks that cannot be seen
        assert is_valid
        assert found == readable
        accepted += 1
    assert accepted > 150


def _idna_tests() -> Iterator[tuple[str, str, bool]]:
    """Source, its readable form, and whether toASCII, non-transitional, succeeds."""
    for line in gzip.decompress(IDNA_TESTS.read_bytes()).decode().splitlines():
        columns = [column.strip() for column in line.partition("#")[0].split(";")]
        if len(columns) < 5:
            continue
        source, readable, status, _, status_ascii, *_ = columns
        source = _unescaped(source)
        yield source, _unescaped(readable) or source, (status_ascii or status) in {"", "[]"}


def _unescaped(text: str) -> str:
    escape = r"\\u([0-9A-F]{4})|\\x\{([0-9A-F]+)\}"
    return re.sub(escape, lambda found: chr(int(found[1] or found[2], 16)), text.replace('""', ""))


def test_a_persian_non_joiner_is_removed_only_before_a_letter() -> None:
    """Without it, an alef and a following madda would become another letter."""
    assert plain_letters("\u0627\u200c\u0628") == "\u0627\u0628"
    assert plain_letters("\u0627\u200c\u0653") == "\u0627\u200c\u0653"


@pytest.mark.parametrize(
    ("domain", "finding"),
    (
        ("example.org ", "contains a space at position 12"),
        ("my-B\u00fccher,org", "contains ',' at position 10"),
        ("\u05d0\u3002\u2665", "contains U+2665 (BLACK HEART SUIT) at position 3"),
        ("example..org", "is not a valid domain; write it like example.org"),
        ("xn--a.org", "is not a valid domain; write it like example.org"),
        ("", "there is nothing after the @"),
    ),
)
def test_a_domain_is_refused_in_words_for_a_visitor(domain: str, finding: str) -> None:
    with pytest.raises(InvalidName) as refused:
        PLAIN(f"ann@{domain}")
    assert finding in refused.value.message
    assert refused.value.metadata["rule"] == "EMAIL_DOMAIN"
