"""namestore.server.policy.confusables: what looks alike, by Unicode's own tables."""

import sys
import unicodedata
from hashlib import sha256
from importlib import resources

import pytest

from namestore.api.names import visible
from namestore.errors import InvariantViolation
from namestore.server.policy import confusables
from namestore.server.policy.confusables import (
    SKELETON_GROWTH_MAX,
    packaged_table,
    properties,
    prototypes,
    script_mask,
    skeleton,
)


def _confusable_lines() -> list[tuple[str, str]]:
    """Source and target of every line of the packaged table, read apart from the code's reader."""
    found = []
    for line in packaged_table("confusables.txt").splitlines():
        columns = line.partition("#")[0].split(";")
        if len(columns) >= 3:
            source, target = (
                "".join(chr(int(code, 16)) for code in column.split()) for column in columns[:2]
            )
            found.append((source, target))
    return found


def test_every_line_of_the_confusables_makes_look_alikes() -> None:
    lines = _confusable_lines()
    assert len(lines) == 6565
    for source, target in [*lines, *prototypes().items()]:
        assert skeleton(source) == skeleton(target) == skeleton(skeleton(source))


@pytest.mark.parametrize(
    "local_parts",
    (
        "paypal p\u0430yp\u0430l \u0440\u0430\u0443\u0440\u0430\u04c0",  # two Cyrillic letters; all
        "paypal \u0440\u0430\u0443\u0440\u04301 paypa1 paypaI paypa|",
        "scope \u0455\u0441\u043e\u0440\u0435",
        "modern rnodern",
        "O 0 o",
        "toolbox t00lbox",
        "o \u03bf \u0585",  # Greek, Armenian
        "a \U0001d5ba",  # mathematical
        "zo\u00e9 zoe\u0301 zoe\u0301\u200b",  # with a space of no width
        "ab a\u00adb a\ufe0fb",  # with a soft hyphen, a variation selector
        "admin admi\u0307n",  # with a second dot
        "ilker \u0130lker",
        "\u0456 i\u0307\u0307",
        "\u00e3b a\u0303\u0303b",  # with one tilde upon another
        "paypal paypa\u4e28",  # a Han character, which can stand beside Latin letters
        "ann \u0e25\u0e17\u0e17",  # Thai, in fonts without loops
        "TAP \U00011add\U00011ad8\U00011ae2",  # Pau Cin Hau
        "അരുൺ അരുണ്\u200d",  # Malayalam: a chillu as one character, or as three
        "ആന്റണി ആൻ്റണി",
        "កណ្ដាល កណ្តាល កណ្\u200dដាល",  # Khmer: subscript da and ta
        "ស្ត្រី ស្រ្តី សី្ត្រ",  # the parts of a syllable in any order
        "ក\u17c4 ក\u17c1\u17b6",
        "\u0192 f\u0326",  # only in Unicode 16
        "\u0d10 \u0d0e\u0d46 \u0d46\u0d0e",  # Malayalam ai, as in Unicode 16 and as in 17
        "\u0915\u0947 \u0915\u0947\u0947",  # a repeated vowel sign whose prototype is new in 17
        "منير م\u08bdير م\u08bd\u200dير",  # the African noon has a dot inside a word
        "نَصر \u08bdَصر",  # also before a vowel mark
        "ماں ما\u08bd",  # but none at the end
        "سفير س\u08bcير",  # the African qaf
        "س\u06a2ير س\u08bbير",  # the African feh
        "\u063cل \u06aeل",  # keheh and kaf, with three dots below
        "ஸ்ரீ ஶ்ரீ",  # Tamil
        "শরৎ শরত্\u200d",  # Bengali
        "བཀྲ་ཤིས བཀྲ་ཤིས་",  # Tibetan, with a last tsheg
    ),
)
def test_look_alikes_have_one_skeleton(local_parts: str) -> None:
    assert len({skeleton(local_part) for local_part in local_parts.split()}) == 1


@pytest.mark.parametrize(
    "local_parts", ("مان ما\u08bd", "ស្រី ស្រា", "ཀ་ར ཀར", "том tom", "Агоп Aron")
)
def test_names_that_readers_tell_apart_have_different_skeletons(local_parts: str) -> None:
    first, second = local_parts.split()
    assert skeleton(first) != skeleton(second)


def test_the_skeleton_of_a_mark_has_no_character_that_python_does_not_know() -> None:
    """A later Python would know it as a mark, and so compute other keys."""
    marks = [char for char in prototypes() if len(char) == 1 and unicodedata.category(char) == "Mn"]
    assert [mark for mark in marks if "Cn" in map(unicodedata.category, skeleton(mark))] == []


def test_a_skeleton_grows_within_its_stated_bound() -> None:
    """No character's skeleton has more than twelve times its bytes, in NFD or composed."""
    chars = {*prototypes(), *map(chr, range(0xA0, 0x3000)), *map(chr, range(0xAC00, 0xD7A4, 7))}
    growth = max(len(skeleton(char).encode()) / len(char.encode()) for char in chars)
    assert 1 < growth <= SKELETON_GROWTH_MAX


def test_invisible_characters_have_an_empty_skeleton() -> None:
    for first, last in properties().ignorable_runs:
        assert skeleton(chr(first)) == skeleton(chr(last)) == ""


def test_messages_escape_every_invisible_character() -> None:
    """The client lacks the table, and has a list of its own."""
    for first, last in properties().ignorable_runs:
        assert visible("".join(map(chr, range(first, last + 1)))).isascii()


def test_the_packaged_tables_are_the_pinned_ones() -> None:
    text = packaged_table("confusables.txt")
    assert "# Version: 17.0.0" in text
    assert f"# total: {len(_confusable_lines())}" in text
    assert "# Version: 16.0.0" in packaged_table("properties.txt")
    assert "# Version: 16.0.0" in packaged_table("IdentifierType.txt")
    assert sha256(text.encode()).hexdigest() == confusables.SHA256["confusables.txt"]
    licence = resources.files("namestore.server.policy").joinpath("data", "LICENSE-UNICODE.txt")
    assert "SPDX-License-Identifier: Unicode-3.0" in licence.read_text(encoding="utf-8")


def test_a_modified_table_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node stops instead of granting look-alikes."""
    monkeypatch.setattr(confusables, "packaged", lambda name: b"0061 ;\t0062 ;\tMA\n")
    with pytest.raises(InvariantViolation, match=r"properties\.txt"):
        packaged_table("properties.txt")


def test_every_character_that_python_knows_has_a_script() -> None:
    if tuple(map(int, unicodedata.unidata_version.split("."))) > (16, 0, 0):
        pytest.skip("this machine's Python knows characters that the table does not")
    without = [
        hex(code_point)
        for code_point in range(sys.maxunicode + 1)
        if unicodedata.category(chr(code_point)) not in {"Cn", "Cs", "Co"}
        and not script_mask.__wrapped__(chr(code_point))
    ]
    assert without == []
