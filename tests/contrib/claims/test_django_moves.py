"""`from_database` with Django. `test_django_faults.py` interrupts moves."""

from collections.abc import Iterator
from typing import Any
from uuid import uuid4

import pytest
from django.core.management import call_command
from django.db import connections

from namestore.contrib.django import bypass, name_options
from namestore.errors import InvalidRequest, NameRefused
from namestore.policy import policy_from
from namestore.testing import MemoryStore
from tests.contrib.claims import django_site
from tests.contrib.claims.django_moves import move, save_copy
from tests.contrib.claims.django_site.models import Member, Note, Post, User

pytestmark = pytest.mark.full


@pytest.fixture(autouse=True)
def names(namestore: MemoryStore, database_url: str, sqlite_url: str) -> Iterator[MemoryStore]:
    namestore.put_namespace("user", policy_from({"preset": "username", "names_per_owner_max": 1}))
    for alias, url in (("default", sqlite_url), ("other", database_url)):
        django_site.connect(alias, url, timeout=0.05, init_command="PRAGMA synchronous = OFF")
        django_site.create_tables(alias)
    yield namestore
    connections.close_all()


def places(names: MemoryStore) -> dict[str, str]:
    """Returns the databases of each name, without its scope."""
    return {each.name.rpartition("/")[2]: each.moving_from + each.database for each in names.list()}


@pytest.mark.mysql_too
def test_a_copy_shares_all_names_of_its_original(names: MemoryStore) -> None:
    with name_options(override=True):
        member = Member.objects.create(username="admin", handle="boss")
    names.update("user:admin", str(member.uid), payload=b"data")
    copied = save_copy(member, to="other")  # without the override
    assert places(names) == {"user:admin": "euus", "handle:boss": "euus"}
    member.delete()
    assert places(names) == {"user:admin": "us", "handle:boss": "us"}
    assert names.lookup("user:admin").payload == b"data"
    copied.delete()
    assert places(names) == {}


def test_slugs_and_scoped_names_keep_their_values(names: MemoryStore) -> None:
    sha = "0123456789abcdef0123456789abcdef01234567"
    user = User.objects.create(username="alice")
    Post(author=user, slug=sha).save_base(raw=True)  # `save` would shorten it
    for _ in range(2):
        Note.objects.create(author=user, title="Hi")
    with name_options(from_database="eu"):
        author = User.objects.using("other").create(id=7, uid=user.uid, username="alice")
        for row in (*Post.objects.all(), *Note.objects.all()):
            row.author_id = author.id
            row.save(using="other")
        user.delete()
    assert places(names) == dict.fromkeys(("user:alice", f"post:{sha}", "hi", "hi-2"), "us")


def test_a_row_without_an_original_claims_its_name_as_usual(names: MemoryStore) -> None:
    User.objects.create(username="alice")
    with bypass():
        unknown = User.objects.create(username="bobby")
    move(unknown, to="other")
    names.register("user:carol", str(reserver := uuid4()), ttl=60)
    with name_options(from_database="eu"):
        User.objects.using("other").create(uid=reserver, username="carol")
        User.objects.using("other").create(id=9, username="david")
        for refused in ("alice", "admin", "a\0b"):
            with pytest.raises(NameRefused):
                User.objects.using("other").create(username=refused)
    arrived = dict.fromkeys(("user:bobby", "user:carol", "user:david"), "us")
    assert places(names) == {"user:alice": "eu", **arrived}


def test_a_rename_is_no_copy_and_gives_up_its_old_name(names: MemoryStore) -> None:
    original = User.objects.create(username="alice")
    with bypass():
        twin = User.objects.using("other").create(uid=original.uid, username="bobby")
    call_command("namestore_reconcile", "--fix", verbosity=0)
    twin.username = "alice"
    with name_options(from_database="eu"), pytest.raises(NameRefused):
        twin.save()
    assert places(names) == {"user:alice": "eu", "user:bobby": "us"}


def test_the_original_must_be_recorded_in_from_database(names: MemoryStore) -> None:
    with pytest.raises(InvalidRequest, match="has user:alice in 'eu'"):
        save_copy(User.objects.create(username="alice"), to="other", from_database="default")
    with bypass():
        imported = User.objects.create(username="bobby")
    names.register("user:bobby", str(imported.uid))
    with pytest.raises(InvalidRequest, match="without a database"):
        save_copy(imported, to="other")
    call_command("namestore_reconcile", "--fix", verbosity=0)
    move(imported, to="other")
    assert places(names) == {"user:alice": "eu", "user:bobby": "us"}


def test_a_second_copy_is_refused(names: MemoryStore) -> None:
    user = User.objects.create(username="alice")
    save_copy(user, to="other")
    with pytest.raises(NameRefused):
        save_copy(user, to="other")
    assert places(names) == {"user:alice": "euus"}


def test_from_database_is_refused_where_it_cannot_work() -> None:
    invalid: Any
    for invalid in ("", "eu */ DROP TABLE users; --", True):
        with pytest.raises(InvalidRequest, match="label"), name_options(from_database=invalid):
            pass
    user = User.objects.create(username="alice")
    with name_options(from_database="eu"):
        with pytest.raises(InvalidRequest, match="without namestore"):
            User.objects.using("other").bulk_create([user])
        with bypass(), pytest.raises(InvalidRequest, match="inside bypass"):
            User.objects.using("other").bulk_create([user])
    with bypass(), pytest.raises(InvalidRequest, match="inside bypass"):
        save_copy(user, to="other")
    assert not User.objects.using("other").exists()


def test_a_plain_copy_is_refused_and_one_in_sql_can_get_its_name_back(names: MemoryStore) -> None:
    names.put_namespace(
        "user", policy_from({"profile": "exact", "hold_back": 3600}), expected_version=1
    )
    user = User.objects.create(username="alice")
    with pytest.raises(NameRefused):
        User(uid=user.uid, username="alice").save(using="other")
    with bypass():
        User(uid=user.uid, username="alice").save(using="other")
    user.delete()
    with pytest.raises(NameRefused):
        User.objects.create(username="alice")
    call_command("namestore_reconcile", "--fix", verbosity=0)
    assert places(names) == {"user:alice": "us"}
