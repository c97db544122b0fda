"""`check`, `check_many` and `suggest`, under a policy for usernames."""

from collections.abc import Iterator

import pytest

from namestore import Refusal
from namestore.policy import policy_from
from tests.support.observed_store import ObservedStore, observed_store, run_cli

POLICY = {
    "profile": "username",
    "length_min": 3,
    "length_max": 12,
    "look_alikes": True,
    "reserved": ["admin", "acme*", "me"],
}


@pytest.fixture
def store() -> Iterator[ObservedStore]:
    with observed_store() as made:
        made.names.put_namespace("user", policy_from(POLICY))
        made.holds("user:paypal", "the-holder")
        yield made


def test_every_text_gets_an_answer(store: ObservedStore) -> None:
    invalid = ("user:ab", "user:a b c", "user:", "", "alice", "user:\x00", "\ud800", "x" * 9999)
    expected = {
        "user:Alice": None,
        "user:alice": None,  # each name is checked by itself
        "user:PayPal": Refusal.TAKEN,
        "user:paypa1": Refusal.CONFUSABLE,
        "user:admin": Refusal.RESERVED_WORD,
    } | dict.fromkeys(invalid, Refusal.INVALID_BY_POLICY)
    results = store.names.check_many(expected)
    assert {result.name: result.refusal for result in results} == expected
    for result in results:
        assert bool(result) is result.available is (result.message is None)
        assert "the-holder" not in repr(result)
    assert results[0].canonical == "user:alice"
    assert store.names.check("user:paypa1").conflicts_with == "user:paypal"
    assert list(store.records) == ["user:paypal"]


def test_any_number_of_names_can_be_checked(store: ObservedStore) -> None:
    names = [f"post:{number % 1100}" for number in range(1200)] + ["user:paypal"]
    results = store.names.check_many(iter(names))
    assert [result.name for result in results] == names
    assert [result.name for result in results if not result] == ["user:paypal"]
    assert store.names.check_many([]) == []


@pytest.mark.parametrize("local_part", ("paypal", "ten-chars_", "ab"))
def test_suggestions_are_granted(store: ObservedStore, local_part: str) -> None:
    """This also holds for a name near the maximum length, and for one whose numbers are taken."""
    for _ in range(4):
        suggested = store.names.suggest(f"user:{local_part}")
        assert len(set(suggested)) == 3
        assert all(store.names.register_many(suggested))


@pytest.mark.parametrize(
    "local_part", ("admin", "Adrnin", "me", "acme-support", "twelve-chars", "bob\u2665")
)
def test_there_are_no_suggestions_for_reserved_words_or_without_room(
    store: ObservedStore, local_part: str
) -> None:
    assert store.names.suggest(f"user:{local_part}") == []
    assert run_cli(store, "suggest", f"user:{local_part}").exit_code == 1


def test_there_are_no_suggestions_for_an_email_address(store: ObservedStore) -> None:
    assert store.names.suggest("email:ann@example.org") == []
    assert store.names.suggest("post:ann@example.org/home", 1) == ["post:ann@example.org/home2"]


@pytest.mark.parametrize(
    ("local_part", "digit"), (("ann1990", "2"), ("علی۱۳۷۱", "۲"), ("राम१", "२"))
)
def test_suggestions_keep_the_name_and_use_its_digits(
    store: ObservedStore, local_part: str, digit: str
) -> None:
    suggested = store.names.suggest(f"user:{local_part}", 100)
    assert (len(suggested), suggested[0]) == (100, f"user:{local_part}{digit}")
    assert all(name.startswith(f"user:{local_part}") for name in suggested)


def test_commands_escape_only_what_is_invisible(store: ObservedStore) -> None:
    printed = run_cli(store, "check", "user:зоя\u3164").stdout
    assert printed.startswith("invalid  user:зоя\\u3164  'зоя\\u3164' contains U+3164")


@pytest.mark.parametrize("command", ("check", "lookup"))
def test_commands_call_only_available_names_free(store: ObservedStore, command: str) -> None:
    result = run_cli(store, command, "user:alice", "user:admin", "user:paypa1", "user:ab")
    words = [line.split("  ")[0] for line in result.stdout.splitlines()]
    assert (words, result.exit_code) == (["free", "reserved", "look-alike", "invalid"], 1)
    assert run_cli(store, command, "user:alice").exit_code == (command == "lookup")
