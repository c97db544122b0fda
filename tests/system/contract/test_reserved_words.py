"""Through the public client: who gets a reserved word back after giving it up."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from namestore import NameStore, Refusal
from namestore.errors import ClaimNotGranted, InvalidName
from namestore.policy import policy_from
from tests.support.served_node import registry

pytestmark = pytest.mark.full

HIDDEN: dict[str, Any] = {"redirect": False}
# Old names, by the rule that refuses them as new ones.
OWN_WORDS = ("puma", "Pu-ma", "nike_shop", "admin", "hp")  # admin is shipped, too; hp is short
SHIPPED_WORD = "support"
OTHER_RULES = ("al", "Jo Ann", "12345", "x" * 40)


@pytest.fixture(scope="module")
def names(tmp_path_factory: pytest.TempPathFactory, engine: str | None) -> Iterator[NameStore]:
    folder: Path = tmp_path_factory.mktemp("node")
    with registry(folder, engine) as store:
        yield store


class Account:
    """A row in eu that is older than the policy of its own namespace."""

    def __init__(self, names: NameStore, local_part: str, **policy: Any) -> None:
        self.names, self.namespace = names, f"n{uuid4().hex[:8]}"
        self.name, self.present = f"{self.namespace}:{local_part}", local_part
        self.open_claims: list[str] = []
        reserved = ["puma", "nike*", "admin", "hp"]
        names.put_namespace(
            self.namespace, policy_from({"preset": "username", "reserved": reserved, **policy})
        )
        names.databases.adopt([(self.name, "ann")], database="eu")

    def claim(self, local_part: str, **options: Any) -> bool:
        """Changes the row's name in the open transaction. "": no name. False: it is refused."""
        claim_id = uuid4().hex
        try:
            self.names.claims.claim(
                claim_id,
                "eu",
                "ann",
                names=[f"{self.namespace}:{local_part}"] if local_part else [],
                old_name=f"{self.namespace}:{self.present}" if self.present else None,
                follows=self.open_claims,
                **options,
            )
        except ClaimNotGranted, InvalidName:
            return False
        self.present = local_part
        self.open_claims.append(claim_id)
        return True

    def become(self, local_part: str, **options: Any) -> bool:
        """Like `claim`, but also commits and settles."""
        is_granted = self.claim(local_part, **options)
        if is_granted:
            self.names.claims.settle("eu", committed=self.open_claims)
            self.open_claims = []
        return is_granted


@pytest.mark.parametrize("word", (*OWN_WORDS, SHIPPED_WORD))
@pytest.mark.parametrize("options", ({}, HIDDEN), ids=("redirect", "hidden"))
def test_a_rename_back_needs_override(names: NameStore, word: str, options: Any) -> None:
    account = Account(names, word)
    assert account.claim("user4711", **options)
    assert not account.claim(word), "while the rename is not settled"
    assert account.become("user4712")
    assert not account.become(word)
    assert account.become(word, override=True)


@pytest.mark.parametrize("word", OWN_WORDS)
def test_a_return_to_a_word_of_the_site_needs_override(names: NameStore, word: str) -> None:
    account = Account(names, word)
    assert account.become("")
    assert names.check(account.name, "ann", database="eu").refusal is Refusal.RESERVED_WORD
    assert not account.become(word)
    assert account.become(word, override=True)


@pytest.mark.parametrize(("word", "options"), (("puma", {}), ("puma", HIDDEN), (SHIPPED_WORD, {})))
def test_a_deactivation_does_not_undo_a_rename(names: NameStore, word: str, options: Any) -> None:
    account = Account(names, word)
    assert account.claim("user4711", **options)
    assert account.claim("")
    assert not account.claim(word), "while the rename is not settled"
    names.claims.settle("eu", committed=account.open_claims)
    assert not account.claim(word)


@pytest.mark.parametrize("taken_by", ("user4711", ""), ids=("rename", "deactivation"))
def test_an_older_open_claim_does_not_keep_the_word_open(names: NameStore, taken_by: str) -> None:
    """The squatter's new spelling is never settled, so the name stays pending."""
    account = Account(names, "puma")
    assert account.claim("Puma")
    assert account.claim(taken_by)
    names.claims.settle("eu", committed=[account.open_claims.pop()])
    if taken_by:
        assert account.claim("")
    assert not account.claim("puma")


def test_a_rolled_back_exception_does_not_open_the_word(names: NameStore) -> None:
    account = Account(names, "puma")
    assert account.become("")
    assert account.claim("puma", override=True)
    assert names.check(account.name, "ann", database="eu").refusal is Refusal.RESERVED_WORD


@pytest.mark.parametrize("local_part", (SHIPPED_WORD, *OTHER_RULES))
def test_a_deactivated_account_returns_to_other_old_names(
    names: NameStore, local_part: str
) -> None:
    account = Account(names, local_part)
    assert account.become("")
    assert account.become(local_part)


@pytest.mark.parametrize("local_part", OTHER_RULES)
def test_a_rename_from_other_old_names_can_be_undone(names: NameStore, local_part: str) -> None:
    account = Account(names, local_part)
    assert account.become("user4711")
    assert account.become(local_part)


def test_a_holder_respells_copies_and_moves_its_row(names: NameStore) -> None:
    account = Account(names, "puma")
    assert account.become("Puma")
    assert account.claim("")
    assert account.become("Puma"), "a deletion and a copy in one transaction"
    name, move = account.name.replace("puma", "Puma"), uuid4().hex
    names.claims.claim(move, "us", "ann", names=[name], old_name=name, from_database="eu")
    names.claims.settle("us", committed=[move])
    assert account.become("")
    assert names.lookup(name).database == "us"


def test_a_row_that_a_failover_brings_back_gets_its_word(names: NameStore) -> None:
    account = Account(names, "puma")
    assert account.become("user4711")
    names.databases.adopt([(account.name, "ann")], database="eu", may_override=False)
    assert names.lookup(account.name).owner == "ann"


@pytest.mark.parametrize(
    ("local_part", "policy", "is_closed"),
    (
        ("ann/puma", {"scoped": True}, True),
        ("puma/al", {"scoped": True}, False),
        ("Pu  Ma", {"characters": "a-z0-9 "}, True),
        ("ann@spam.example", {"preset": "email", "reserved": ["*@spam.example"]}, True),
    ),
)
def test_a_word_is_compared_as_for_a_new_name(
    names: NameStore, local_part: str, policy: dict[str, Any], is_closed: bool
) -> None:
    account = Account(names, local_part, hold_back=3600, **policy)
    assert account.become("")
    assert account.become(local_part) != is_closed


def test_a_name_without_a_row_needs_override_too(names: NameStore) -> None:
    namespace = Account(names, "someone").namespace
    word, other = f"{namespace}:puma", f"{namespace}:user4711"
    assert names.register(word, "bob", override=True)
    assert names.rename(word, other, "bob")
    assert names.rename(other, word, "bob").refusal is Refusal.RESERVED_WORD
    assert names.register(word, "bob").refusal is Refusal.RESERVED_WORD
    assert names.rename(other, word, "bob", override=True)
