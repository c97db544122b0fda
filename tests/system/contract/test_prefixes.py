"""A list finds the names that are older than their policy by the prefix as it was typed."""

from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest

from namestore import PRESETS, NameStore
from namestore.errors import PermissionDenied
from namestore.server.config import CallersConfig, TokenConfig
from namestore.server.service import read_path
from tests.support.certificates import Authority
from tests.support.served_node import registry, served_node

OLD_FORMS, FOLDED = ["pre:Alfred", "pre:Alice"], ["pre:albert", "pre:alina"]


def fill(names: NameStore) -> None:
    names.register_many([*OLD_FORMS, "pre:Bob", "pre:Adam", "pre:albert"], "ann")
    names.register("pre:Alma", "bob")
    names.put_namespace("pre", PRESETS["username"])
    names.register("pre:Alina", "ann")


def listed(names: NameStore, prefix: str, owner: str | None = None) -> list[str]:
    return [record.name for record in names.list(prefix, owner=owner)]


def test_a_list_has_old_and_folded_forms_once_and_in_order(
    tmp_path: Path, engine: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    with registry(tmp_path, engine) as names:
        fill(names)
        for names_per_page in (1, 2, 1000):
            monkeypatch.setattr(read_path, "_PAGE_READS_MAX", names_per_page)
            assert listed(names, "pre:Al") == [*OLD_FORMS, "pre:Alma", *FOLDED]
            assert listed(names, "pre:Al", "ann") == [*OLD_FORMS, *FOLDED]
            assert listed(names, "pre:al") == FOLDED


@pytest.fixture
def endpoint(tmp_path: Path, authority: Authority) -> Iterator[str]:
    """A node at which each token is its own right."""
    rights = "*", "list:pre:a", "list:pre:A", "list:pre:b"
    tokens = tuple(
        TokenConfig(f"caller-{number}", sha256(right.encode()).digest(), (right,))
        for number, right in enumerate(rights)
    )
    files = authority.issue("server")
    with served_node(tmp_path, CallersConfig(files.certificate, files.key, tokens=tokens)) as node:
        yield node.endpoint


def test_a_list_has_only_the_forms_that_the_rights_cover(
    endpoint: str, authority: Authority
) -> None:
    def connect(right: str) -> NameStore:
        return NameStore(endpoint, tls=authority.certificate, token=right, timeout=30)

    with connect("*") as names:
        fill(names)
    with connect("list:pre:a") as names:
        assert listed(names, "pre:Al") == FOLDED
    with connect("list:pre:A") as names:
        assert listed(names, "pre:Al") == [*OLD_FORMS, "pre:Alma"]
    with connect("list:pre:b") as names, pytest.raises(PermissionDenied):
        listed(names, "pre:Al")
