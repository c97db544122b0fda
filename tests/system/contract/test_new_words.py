"""Through the public client: a node refuses a new reserved word that would reserve nothing."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from namestore import NameStore
from namestore.errors import InvalidRequest
from namestore.policy import policy_from
from tests.support.served_node import registry, served_node

USERNAME, EMAIL, EXACT = {"preset": "username"}, {"preset": "email"}, {"profile": "exact"}
POSTS = {"preset": "slug", "scoped": True}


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


def test_a_rebuild_sets_its_former_words(tmp_path: Path) -> None:
    with served_node(tmp_path, closed=True) as node, NameStore(node.endpoint, timeout=60) as names:
        assert accepts(names, "user", USERNAME, "/acme")
