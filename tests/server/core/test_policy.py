"""namestore.policy: what a policy may say, its bytes, and its values in JSON and TOML."""

import dataclasses
import json
from dataclasses import fields
from datetime import timedelta
from typing import Any

import pytest
from msgspec import msgpack

from namestore.errors import InvalidRequest
from namestore.policy import (
    EMAIL_DOMAINS_MAX,
    RESERVED_BYTES_MAX,
    RESERVED_WORD_CHARS_MAX,
    RESERVED_WORDS_MAX,
    SECONDS_MAX,
    HoldBack,
    Policy,
    Profile,
    policy_from,
    policy_to,
)
from namestore.server.core.values import decode_policy, encode_policy
from tests.support.policies import EVERYTHING, NAME

DAY_S = 24 * 3600
DAY_MS = DAY_S * 1000


@pytest.mark.parametrize(
    ("hold_back", "held_ms", "period_ms"),
    (
        (HoldBack(), 100 * DAY_MS, 0),
        (HoldBack.fixed(30), 0, 30_000),
        (HoldBack.fixed(30), 100 * DAY_MS, 30_000),
        (HoldBack.fixed(0), 100 * DAY_MS, 0),
        (HoldBack(50, DAY_S, 30 * DAY_S), 0, DAY_MS),
        (HoldBack(50, DAY_S, 30 * DAY_S), 2 * DAY_MS, DAY_MS),
        (HoldBack(50, DAY_S, 30 * DAY_S), 4 * DAY_MS, 2 * DAY_MS),
        (HoldBack(50, DAY_S, 30 * DAY_S), 60 * DAY_MS, 30 * DAY_MS),
        (HoldBack(50, DAY_S, 30 * DAY_S), 61 * DAY_MS, 30 * DAY_MS),
        (HoldBack(50, 0, DAY_S), 3, 1),
        (HoldBack(50, 0, DAY_S), -5, 0),
    ),
)
def test_a_hold_back_is_a_bounded_share_of_the_time_held(
    hold_back: HoldBack, held_ms: int, period_ms: int
) -> None:
    assert hold_back.period_ms(held_ms) == period_ms


@pytest.mark.parametrize(
    ("field", "values"),
    (
        ("profile", {"profile": "Exact"}),
        ("profile", {"profile": None}),
        ("length_min", {"length_min": 0}),
        ("length_min", {"length_min": 5, "length_max": 4}),
        ("length_min", {"length_min": 1.0}),
        ("length_min", {"length_min": True}),
        ("length_max", {"length_max": 0}),
        ("length_max", {"length_max": 513}),
        ("squeeze", {"squeeze": 1}),
        ("look_alikes", {"look_alikes": None}),
        ("reserved_shipped", {"reserved_shipped": "user"}),
        ("redirect_after_rename", {"redirect_after_rename": 0}),
        ("squeeze", {"squeeze": True, "profile": Profile.EMAIL}),
        ("reserved_shipped", {"reserved_shipped": True, "profile": Profile.EMAIL}),
        ("hold_back", {"hold_back": "30"}),
        ("names_per_owner_max", {"names_per_owner_max": -1}),
        ("names_per_owner_max", {"names_per_owner_max": 1_000_001}),
        ("reservation_longest_s", {"reservation_longest_s": 0}),
        ("reservation_longest_s", {"reservation_longest_s": SECONDS_MAX + 1}),
        ("reservation_default_s", {"reservation_default_s": 0}),
        ("reservation_default_s", {"reservation_default_s": 61, "reservation_longest_s": 60}),
        ("reserved", {"reserved": "admin"}),
        ("reserved", {"reserved": ("",)}),
        ("reserved", {"reserved": (1,)}),
        ("reserved", {"reserved": ("a" * (RESERVED_WORD_CHARS_MAX + 1),)}),
        ("reserved", {"reserved": ("ok", "\ud800")}),
        ("reserved", {"reserved": tuple(map(str, range(RESERVED_WORDS_MAX + 1)))}),
        (
            "reserved",
            {"reserved": tuple(f"{n:0128d}" for n in range(RESERVED_BYTES_MAX // 128 + 1))},
        ),
        ("exclusion_group", {"exclusion_group": "Log in"}),
        ("email_tag_domains", {"email_tag_domains": ("a.example",)}),
        ("email_dotless_domains", {"email_dotless_domains": ("*",), "profile": Profile.SLUG}),
        (
            "email_tag_domains",
            {
                "profile": Profile.EMAIL,
                "email_tag_domains": tuple(f"{n}.example" for n in range(EMAIL_DOMAINS_MAX + 1)),
            },
        ),
    ),
)
def test_a_field_out_of_range_is_named_in_the_error(field: str, values: dict[str, Any]) -> None:
    with pytest.raises(InvalidRequest) as refused:
        Policy(**{"profile": "exact"} | values)
    assert refused.value.metadata["field"] == f"policy.{field}"
    assert refused.value.message.startswith(f"policy.{field}: ")


@pytest.mark.parametrize(
    ("field", "values"),
    (
        ("percent", (-1, 0, 0)),
        ("percent", (1001, 0, 0)),
        ("percent", (0.5, 0, 0)),
        ("minimum_s", (0, -1, 0)),
        ("minimum_s", (0, 2, 1)),
        ("maximum_s", (0, 0, SECONDS_MAX + 1)),
    ),
)
def test_a_hold_back_out_of_range_is_named_in_the_error(field: str, values: Any) -> None:
    with pytest.raises(InvalidRequest) as refused:
        HoldBack(*values)
    assert refused.value.metadata["field"] == f"policy.hold_back.{field}"


def test_the_largest_policy_fits_into_one_entry() -> None:
    """Its bytes stay below the smallest size to which an entry may be configured, 64 KiB."""
    count = RESERVED_WORDS_MAX
    words = tuple(f"{n:0{RESERVED_BYTES_MAX // count}d}" for n in range(count))
    domains = tuple(f"{n:0253d}" for n in range(EMAIL_DOMAINS_MAX))
    largest = dataclasses.replace(
        EVERYTHING, reserved=words, email_tag_domains=domains, email_dotless_domains=domains
    )
    assert sum(map(len, words)) == RESERVED_BYTES_MAX
    assert len(encode_policy(largest)) < 60 * 1024


def test_a_policy_is_stored_without_its_defaults() -> None:
    policy = Policy(profile="exact", length_min=3, hold_back=HoldBack(maximum_s=60))
    stored = encode_policy(policy)
    assert msgpack.decode(stored) == {
        "profile": "exact",
        "length_min": 3,
        "hold_back": {"maximum_s": 60},
    }
    assert decode_policy(stored) == policy


@pytest.mark.parametrize(
    "policy",
    (
        Policy(profile="exact"),
        EVERYTHING,
        NAME,
        Policy(profile="exact", hold_back=HoldBack.fixed(9)),
    ),
)
def test_a_policy_round_trips_through_values_and_bytes(policy: Policy) -> None:
    values = policy_to(policy)
    assert list(values) == [field.name for field in fields(Policy)]
    assert policy_from(json.loads(json.dumps(values))) == policy
    assert decode_policy(encode_policy(policy)) == policy


@pytest.mark.parametrize(
    ("value", "hold_back"),
    (
        ("none", HoldBack()),
        ("forever", HoldBack.forever()),
        (0, HoldBack()),
        (3600, HoldBack.fixed(3600)),
        ({"percent": 50, "minimum_s": 1, "maximum_s": 9}, HoldBack(50, 1, 9)),
    ),
)
def test_hold_back_is_a_word_or_seconds_or_a_share(value: Any, hold_back: HoldBack) -> None:
    assert policy_from({"profile": "exact", "hold_back": value}).hold_back == hold_back
    assert policy_to(Policy(profile="exact", hold_back=hold_back))["hold_back"] == (value or "none")


def test_the_ambiguous_word_never_is_refused() -> None:
    with pytest.raises(
        InvalidRequest, match=r'"none" \(released names are free at once\), "forever"'
    ):
        policy_from({"profile": "exact", "hold_back": "never"})


def test_words_are_sorted_and_kept_once() -> None:
    one = policy_from({"profile": "exact", "reserved": ["b", "a", "b"]})
    assert one == policy_from({"profile": "exact", "reserved": ["a", "b"]})
    assert one.reserved == ("a", "b")


@pytest.mark.parametrize(
    ("values", "field", "said"),
    (
        ({"lenght_min": 3}, "policy.lenght_min", "did you mean length_min?"),
        ({"quite_another": 3}, "policy.quite_another", "valid settings: profile, "),
        ({"profile": "nickname"}, "policy.profile", "exact, slug, username, email"),
        ({"profile": 1}, "policy.profile", "not a profile"),
        ({"profile": ["slug"]}, "policy.profile", "not a profile"),
        ({"reserved": "admin"}, "policy.reserved", "not a list of strings"),
        ({"reserved": ["a", 1]}, "policy.reserved", "not a list of strings"),
        ({"hold_back": "always"}, "policy.hold_back", "a number of seconds"),
        ({"hold_back": True}, "policy.hold_back", "a number of seconds"),
        ({"hold_back": 1.5}, "policy.hold_back", "a number of seconds"),
        ({"hold_back": -1}, "policy.hold_back.maximum_s", "whole number"),
        ({"hold_back": {"percent": 5}}, "policy.hold_back", "has no minimum_s"),
        ({"hold_back": {"factor": 5}}, "policy.hold_back.factor", "not a setting"),
        ({"squeeze": "yes"}, "policy.squeeze", "not true or false"),
        ({"length_max": "9"}, "policy.length_max", "whole number"),
    ),
)
def test_an_invalid_setting_is_named_in_the_error(
    values: dict[str, Any], field: str, said: str
) -> None:
    """A misspelt rule is never silently left out."""
    with pytest.raises(InvalidRequest) as refused:
        policy_from({"profile": "exact"} | values)
    assert refused.value.metadata["field"] == field
    assert said in refused.value.message


def test_a_policy_names_its_profile_or_a_preset() -> None:
    with pytest.raises(TypeError, match="profile"):
        Policy(reserved=["acme"])  # type: ignore[call-arg]
    with pytest.raises(InvalidRequest, match="namespace get") as refused:
        policy_from({"reserved": ["acme"]})
    assert refused.value.metadata["field"] == "policy.profile"
    assert policy_from({"preset": "slug", "reserved": ["acme"]}).profile is Profile.SLUG


def test_a_policy_takes_plain_values_and_timedeltas() -> None:
    hour: Any = timedelta(hours=1)
    plain = Policy("username", reserved=["b", "a", "b"], hold_back=hour, reservation_default_s=hour)
    assert (plain.profile.name, plain.reserved) == ("USERNAME", ("a", "b"))
    assert (plain.hold_back, plain.reservation_default_s) == (HoldBack.fixed(3600), 3600)
