"""namestore.server.policy.check: what a policy would do to names that exist."""

from namestore.policy import Policy, Profile
from namestore.server.policy.check import Conflict, check

USERS = Policy(profile=Profile.USERNAME, length_min=2, look_alikes=True, reserved=("admin", "x*"))


def _found(policy: Policy, names: list[str]) -> list[tuple[Conflict, str, str]]:
    return [finding[:3] for finding in check(policy, names)]


def test_each_kind_of_conflict_is_found_once_and_with_the_other_name() -> None:
    names = ["alice", "a b", "Admin", "Alice", "a1ice", "bob", "xavier", "ALICE", "c"]
    assert _found(USERS, names) == [
        (Conflict.INVALID, "a b", ""),
        (Conflict.RESERVED, "Admin", "admin"),
        (Conflict.EQUAL, "Alice", "alice"),
        (Conflict.LOOK_ALIKE, "a1ice", "alice"),
        (Conflict.RESERVED, "xavier", "x*"),
        (Conflict.EQUAL, "ALICE", "alice"),
        (Conflict.INVALID, "c", ""),
    ]


def test_squeezed_names_are_equal() -> None:
    names = ["foo-bar", "foo_bar", "fo.obar", "baz", "f\u043eobar"]
    squeezed = [
        (Conflict.EQUAL, "foo_bar", "foo-bar"),
        (Conflict.EQUAL, "fo.obar", "foo-bar"),
    ]
    assert _found(Policy(profile="exact", squeeze=True), names) == squeezed
    assert _found(Policy(profile="exact", squeeze=True, look_alikes=True), names) == [
        *squeezed,
        (Conflict.LOOK_ALIKE, "f\u043eobar", "foo-bar"),
    ]


def test_names_that_share_a_key_of_the_group_are_found() -> None:
    policy = Policy(
        profile=Profile.USERNAME, exclusion_group="login", email_tag_domains=("*",), length_max=99
    )
    names = ["ann+news@example.org", "ann@example.org", "eve@example.org"]
    (found,) = _found(policy, names)
    assert found[1:] == ("ann@example.org", "ann+news@example.org")
