"""What is a name, what is refused, and with which words."""

import pytest

from namestore.api.names import LOCAL_PART_BYTES_MAX, counted, normalized_name
from namestore.errors import InvalidName


@pytest.mark.parametrize(
    "text",
    (
        "user:alice",
        "user:Alice",
        "user:julian:post:hello",
        "a:b",
        "post:with space",
        "u2-x:" + "x" * LOCAL_PART_BYTES_MAX,
        "user:" + "é" * (LOCAL_PART_BYTES_MAX // 2),
        "a" + "b" * 31 + ":x",
        "user::",
        "user:x" + "\u0316" * 30,
        "user:日本",
    ),
)
def test_normalized_name_keeps_normalized_text(text: str) -> None:
    """Case, further colons and spaces stay; NFC text stays."""
    assert normalized_name(text) == text


def test_normalized_name_composes() -> None:
    assert normalized_name("user:e\u0301") == normalized_name("user:\u00e9") == "user:\u00e9"


def test_normalized_name_measures_the_canonical_form() -> None:
    spelt = "user:" + "e\u0301" * (LOCAL_PART_BYTES_MAX // 2)
    assert len(normalized_name(spelt).encode()) == len("user:") + LOCAL_PART_BYTES_MAX


@pytest.mark.parametrize(
    ("text", "words"),
    (
        ("", "empty"),
        ("alice", "no namespace"),
        (":alice", "is not a valid namespace"),
        ("User:alice", "is not a valid namespace"),
        ("1user:alice", "is not a valid namespace"),
        ("user_x:alice", "is not a valid namespace"),
        ("usér:alice", "is not a valid namespace"),
        ("user\n:alice", "is not a valid namespace"),
        ("a" * 33 + ":x", "is not a valid namespace"),
        ("user:", "is empty"),
        ("user:" + "x" * (LOCAL_PART_BYTES_MAX + 1), "has 513 bytes"),
        ("user:" + "é" * (LOCAL_PART_BYTES_MAX // 2 + 1), "has 514 bytes"),
        ("user:a\n", "a control character, U+000A, at position 2"),
        ("user:\x7f", "a control character, U+007F"),
        ("user:\x00", "a control character, U+0000"),
        ("user:a\ud800", "a surrogate, U+D800, at position 2"),
        ("user:\uffff", "an unassigned code point, U+FFFF"),
        ("user:x" + "\u0301\u0316" * 16, "more than 30 combining marks"),
        ("user:x" + "\u0344" * 16, "more than 30 combining marks"),
        ("user:\u0378", "an unassigned code point, U+0378"),
    ),
)
def test_normalized_name_explains_each_refusal(text: str, words: str) -> None:
    with pytest.raises(InvalidName) as caught:
        normalized_name(text)
    assert words in caught.value.message
    assert caught.value.metadata["field"] == "name"


@pytest.mark.parametrize(
    ("local_part", "details"),
    (
        ("", {"policy_reason": "EMPTY"}),
        ("a" * 513, {"policy_reason": "TOO_LONG", "rule": "BYTES", "limit": "512"}),
        ("a\n", {"policy_reason": "FORBIDDEN_CHARACTER", "character": "\n"}),
        ("a\ud800", {"policy_reason": "FORBIDDEN_CHARACTER", "character": ""}),
    ),
    ids=("empty", "long", "control", "surrogate"),
)
def test_a_refused_local_part_has_details_for_translations(
    local_part: str, details: dict[str, str]
) -> None:
    with pytest.raises(InvalidName) as caught:
        normalized_name(f"user:{local_part}")
    assert caught.value.metadata == {"field": "name", **details}


def test_a_refusal_is_one_line_without_raw_input() -> None:
    """A hostile name cannot flood or colour a log through the message about it."""
    with pytest.raises(InvalidName) as caught:
        normalized_name("\x1b[31m" * 10_000)
    assert len(caught.value.message) < 200
    assert caught.value.message.isprintable()


def test_only_a_count_of_one_is_singular() -> None:
    assert [counted(count, "name") for count in (0, 1, 2000)] == [
        "0 names",
        "1 name",
        "2,000 names",
    ]
