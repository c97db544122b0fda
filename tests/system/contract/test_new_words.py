"""Through the public client: a node refuses a new reserved word that would reserve nothing."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from namestore import NameStore, Refusal
from namestore.errors import InvalidRequest, StaleFence
from namestore.policy import RESERVED_WORDS_MAX, policy_from
from tests.support.served_node import registry, served_node

pytestmark = pytest.mark.full

USERNAME, EMAIL, EXACT = {"preset": "username"}, {"preset": "email"}, {"profile": "exact"}
POSTS = {"preset": "slug", "scoped": True}
FOR_NO_ADDRESS = (
    *("*@a.example/", "'*@a.example'", r"^.*@a\.example$", ".*@a.example", "*@example"),
    *("*@https://a.example", "*@a.example.", "*@a.example\u200b", "*@xn--*/", "*@*@a.example"),
)
FOR_ADDRESSES = (
    *("*@a.example", "*@*.A.example", "puma*", "*.ru", "*casino*", "bot??@*", "*+*@*", "*@163.*"),
    *("*@xn--*", "*@*.xn--*", "*@xn--bcher-kva.example", "*@bücher.example", "*@*שלום*"),
    *("*@a?example", "ann?a.example", "*@*.??", "*иван*"),
)


@pytest.fixture(scope="module")
def names(tmp_path_factory: pytest.TempPathFactory, engine: str | None) -> Iterator[NameStore]:
    with registry(tmp_path_factory.mktemp("node"), engine) as store:
        yield store


def new_namespace() -> str:
    return f"n{uuid4().hex[:8]}"


def accepts(names: NameStore, namespace: str, fields: dict[str, Any], *words: str) -> bool:
    try:
        return bool(names.put_namespace(namespace, policy_from({**fields, "reserved": words})))
    except InvalidRequest as error:
        if "would leave the intended name free" not in error.message:
            raise
        return False


@pytest.mark.parametrize(
    ("fields", "refused", "accepted"),
    (
        (USERNAME, ("/brandx", "acme, billing", "* acme", "acme* "), ("@acme", "acme*")),
        (EXACT, ("{}:acme", "acme ", " acme*"), ("/admin", "/api/*", "* ", "urn:acme")),
        ({"profile": "username"}, ("acme, billing",), ("*[bot]", "/admin")),
        ({"profile": "username", "reserved_shipped": True}, ("/admin",), ("*[bot]",)),
        (POSTS, ("ann/hello", "hello/"), (".htaccess",)),
        (EMAIL, ("{}:*@a.example", "*@a.example, *@b.example"), ("a|b@a.example",)),
        (EMAIL, FOR_NO_ADDRESS, FOR_ADDRESSES),
    ),
)
def test_a_word_is_refused_unless_the_policy_gives_it_a_meaning(
    names: NameStore, fields: dict[str, Any], refused: tuple[str, ...], accepted: tuple[str, ...]
) -> None:
    namespace = new_namespace()
    for word in refused:
        assert not accepts(names, namespace, fields, word.format(namespace)), word
    assert names.get_namespace(namespace).policy is None
    assert accepts(names, namespace, fields, *accepted)


def test_a_pattern_can_be_for_the_domains_that_allow_any_dots(names: NameStore) -> None:
    assert not accepts(names, new_namespace(), {"profile": "email"}, "*..*@*")
    any_dots = {"profile": "email", "email_any_dots_domains": ["a.example"]}
    assert accepts(names, new_namespace(), any_dots, "*..*@*")


def test_one_refusal_names_all_words(names: NameStore) -> None:
    namespace = new_namespace()
    assert accepts(names, namespace, USERNAME, "@kept")
    assert names.register(f"{namespace}:marta")
    refused = [f"~{number:04}" for number in range(RESERVED_WORDS_MAX - 2)]
    with pytest.raises(InvalidRequest) as raised:
        names.put_namespace(namespace, policy_from(USERNAME | {"reserved": ["acme", *refused]}))
    assert str(raised.value).endswith("remove " + ", ".join(map(repr, refused)))


def test_a_held_name_can_be_reserved_in_its_group_and_outlasts_its_holder(names: NameStore) -> None:
    user, org = new_namespace(), new_namespace()
    grouped = USERNAME | {"exclusion_group": user}
    names.register(f"{user}:[Acme]", "squatter")
    assert accepts(names, user, grouped)
    assert accepts(names, org, grouped, "[acme]")
    assert not accepts(names, user, grouped, f"{org}:acme")
    names.release(f"{user}:[acme]", "squatter")
    assert accepts(names, user, grouped | {"length_min": 4}, "[acme]", "puma")
    assert not accepts(names, user, grouped, "[puma]")


def test_a_held_name_is_not_reserved_with_its_scope(names: NameStore) -> None:
    post = new_namespace()
    assert accepts(names, post, POSTS)
    assert names.register(f"{post}:ann/hello")
    assert not accepts(names, post, POSTS, "ann/hello")


@pytest.mark.parametrize(
    ("fields", "refused", "accepted"),
    (
        (USERNAME, ("@acme", "Coca Cola", "https://a.example/puma"), ("*.js", "x", ".htaccess")),
        (USERNAME | {"characters": "a-z"}, ("c++",), ("log-in", "Nestl\u00e9", "B?t*")),
        (EXACT | {"scoped": True}, ("ann/hello",), ("/admin", "docs?api", "@acme")),
        (EMAIL, ("*@a.example, *@b.example", *FOR_NO_ADDRESS), ("ann@b.example", *FOR_ADDRESSES)),
    ),
)
def test_a_new_word_of_a_namespace_in_use_must_match_a_name(
    names: NameStore, fields: dict[str, Any], refused: tuple[str, ...], accepted: tuple[str, ...]
) -> None:
    namespace = new_namespace()
    assert names.register(f"{namespace}:marta")
    assert accepts(names, namespace, fields)
    for word in refused:
        assert not accepts(names, namespace, fields, word), word
    assert accepts(names, namespace, fields, *accepted)


@pytest.mark.parametrize("expected_version", (None, 0))
def test_a_namespace_gets_the_words_of_the_group_that_it_joins(
    names: NameStore, expected_version: int | None
) -> None:
    user, org, email = new_namespace(), new_namespace(), new_namespace()
    group = {"exclusion_group": user}
    assert accepts(names, user, USERNAME | group, "acme", "puma*", "@me", "*@spam.example")
    policy, request_id = policy_from(USERNAME | group), uuid4().bytes
    for _ in range(2):  # the second call is a retry
        assert names.put_namespace(
            org, policy, expected_version=expected_version, request_id=request_id
        )
    assert names.register(f"{org}:acme", "squatter").refusal is Refusal.RESERVED_WORD
    joined = names.get_namespace(org)
    with pytest.raises(StaleFence):
        names.put_namespace(org, policy, expected_version=0)

    assert accepts(names, user, USERNAME | group, "nike")
    assert names.put_namespace(org, policy).namespace == joined, "a repeated set-up changes nothing"
    emptied = names.put_namespace(org, policy, expected_version=joined.policy_version)
    assert emptied.namespace.policy == policy

    addresses = names.put_namespace(
        email, policy_from(EMAIL | group), expected_version=expected_version
    )
    assert list(addresses.namespace.policy.reserved) == ["*@spam.example"]


def test_a_namespace_does_not_join_a_group_without_its_words(names: NameStore) -> None:
    user, org = new_namespace(), new_namespace()
    grouped = EXACT | {"exclusion_group": user}
    assert accepts(names, user, grouped, *(f"w{number}" for number in range(RESERVED_WORDS_MAX)))
    with pytest.raises(InvalidRequest, match="words of the exclusion group"):
        accepts(names, org, grouped, "acme")
    assert names.get_namespace(org).policy is None


def test_a_rebuild_sets_its_former_words(tmp_path: Path) -> None:
    with served_node(tmp_path, closed=True) as node, NameStore(node.endpoint, timeout=60) as names:
        assert accepts(names, "user", USERNAME, "/acme")
