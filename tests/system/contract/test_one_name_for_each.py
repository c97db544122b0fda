"""Through the public client: spellings of one name, and namespaces that exclude each other."""

from collections.abc import Iterator

import pytest

from namestore import NameStore
from namestore.api.refusals import Refusal
from namestore.client.values.names import NewName
from namestore.client.values.namespaces import ConflictKind
from namestore.errors import NotOwner
from namestore.policy import policy_from
from tests.support.served_node import registry

USERS = {"profile": "username", "look_alikes": True, "reserved_shipped": True}
LOGIN = {
    "exclusion_group": "login",
    "email_tag_domains": ["*"],
    "email_dotless_domains": ["gmail.com"],
    "email_domain_aliases": ["googlemail.com=gmail.com"],
}


@pytest.fixture(scope="module")
def names(tmp_path_factory: pytest.TempPathFactory, engine: str | None) -> Iterator[NameStore]:
    with registry(tmp_path_factory.mktemp("registry"), engine) as store:
        yield store


# -- the spelling of one's own name ---------------------------------------------------------------


def test_the_holder_changes_how_a_name_is_shown(names: NameStore) -> None:
    names.put_namespace("user", policy_from(USERS))
    first = names.register("user:maryann", owner="m", request_id=b"first")
    for spelling in ("user:Maryann", "user:MaryAnn", "user:\uff2daryann", "user:maryann"):
        renamed = names.rename("user:maryann", spelling, owner="m")
        assert renamed.renamed
        assert renamed.record is not None
        assert renamed.record.display_name == spelling
        assert renamed.record.create_revision == first.revision
        found = names.lookup("user:MARYANN")
        assert found == renamed.record
    assert len(names.history("user:maryann").holdings) == 1
    again = names.register("user:maryann", owner="m", request_id=b"first")
    assert again == first


def test_respelling_needs_the_owner_and_must_not_look_like_another_name(
    names: NameStore,
) -> None:
    names.register("user:paypal", owner="p")
    names.register("user:paypai", owner="q")
    with pytest.raises(NotOwner):
        names.rename("user:paypai", "user:PayPai", owner="p")
    refused = names.rename("user:paypai", "user:paypaI", owner="q")
    assert refused.refusal is Refusal.CONFUSABLE
    before = names.lookup("user:paypai")
    assert names.rename("user:paypai", "user:paypai", owner="q").record == before


def test_a_name_that_is_older_than_a_reserved_word_can_be_respelled(names: NameStore) -> None:
    names.register("old:acme", owner="a")
    names.put_namespace("old", policy_from({"profile": "username", "reserved": ["acme"]}))
    assert names.rename("old:acme", "old:Acme", owner="a").renamed
    assert names.register("old:ACME", owner="b").refusal is not None


# -- namespaces that exclude each other -----------------------------------------------------------


@pytest.fixture(scope="module")
def logins(names: NameStore) -> NameStore:
    names.put_namespace("login", policy_from({"profile": "username", **LOGIN}))
    names.put_namespace("email", policy_from({"profile": "email", **LOGIN}))
    names.register("email:Ann@gmail.com", owner="ann")
    names.register("login:bob@example.org", owner="bob")
    return names


@pytest.mark.parametrize(
    ("name", "held"),
    (
        ("login:ann@gmail.com", "email:ann@gmail.com"),
        ("login:A.nn+shop@GoogleMail.com", "email:ann@gmail.com"),
        ("email:Bob@example.org", "login:bob@example.org"),
        ("email:bob+x@example.org", "login:bob@example.org"),
    ),
)
def test_a_name_held_in_one_namespace_is_refused_in_the_other(
    logins: NameStore, name: str, held: str
) -> None:
    """This holds for single calls, batches and renames. The refusal names the conflict."""
    refused = logins.register(name, owner="eve")
    assert refused.refusal is Refusal.EXCLUDED
    assert refused.record is not None
    assert refused.record.name == held
    own = f"{name.partition(':')[0]}:eve@example.net"
    assert logins.register(own, owner="eve").registered
    assert logins.rename(own, name, owner="eve").refusal is Refusal.EXCLUDED
    assert logins.release(own, owner="eve")


def test_two_names_of_one_request_exclude_each_other(logins: NameStore) -> None:
    both = [NewName("login:cy@example.org"), NewName("email:cy@example.org")]
    first, second = logins.register_all(both).results
    assert (first.registered, second.refusal) == (False, Refusal.EXCLUDED)
    assert logins.register(both[1].name).registered


def test_a_released_name_is_free_for_the_other_namespace(logins: NameStore) -> None:
    logins.register("login:dee@example.org", owner="d")
    logins.release("login:dee@example.org", owner="d")
    assert logins.register("email:dee@example.org", owner="e").registered


def test_an_exclusion_group_is_refused_while_its_names_conflict(logins: NameStore) -> None:
    """The conflicts are listed, and nothing changes."""
    logins.register_many(["late:amy@gmail.com", "late:ann@gmail.com"], owner="x")
    refused = logins.put_namespace("late", policy_from({"profile": "username", **LOGIN}))
    assert not refused.accepted
    (conflict,) = refused.conflicts
    assert (conflict.kind, conflict.other) == (ConflictKind.EXCLUDED, "email:ann@gmail.com")
    assert logins.get_namespace("late").policy is None
    assert logins.register("email:amy@gmail.com", owner="a").registered


def test_respelling_cannot_produce_a_reserved_word(names: NameStore) -> None:
    """A capital I looks like an l. A small i does so only in words of five letters or more."""
    names.put_namespace("sign", policy_from({"profile": "username", "reserved": ["list"]}))
    names.register("sign:iist", owner="a")
    assert names.rename("sign:iist", "sign:Iist", owner="a").refusal is Refusal.RESERVED_WORD
