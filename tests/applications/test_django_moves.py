"""Moving rows between Django's databases. `test_django_faults.py` interrupts moves."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from threading import Timer
from uuid import uuid4

import pytest
import sqlalchemy as sa
from django.core.management import call_command
from django.db import OperationalError, connections
from django.db.transaction import atomic

from namestore.contrib.django import bypass, move
from namestore.errors import InvalidRequest, NameRefused
from namestore.policy import policy_from
from namestore.testing import MemoryStore
from tests.applications import django_site
from tests.applications.databases import SERVERS
from tests.applications.django_site.models import Folder, Label, Member, Note, Post, User
from tests.support.labels import identity_of


@pytest.fixture(autouse=True)
def names(namestore: MemoryStore, database_url: str, sqlite_url: str) -> Iterator[MemoryStore]:
    namestore.put_namespace("user", policy_from({"preset": "username", "names_per_owner_max": 1}))
    for alias, url in (("default", sqlite_url), ("other", database_url)):
        django_site.connect(alias, url, timeout=0.05, init_command="PRAGMA synchronous = OFF")
        django_site.create_tables(alias)
    User.objects.using("other").create(username="local")  # it has the number 1, too
    yield namestore
    connections.close_all()


def places(names: MemoryStore) -> dict[str, str]:
    """Returns the databases of each name but `local`, without its scope."""
    return {
        each.name.rpartition("/")[2]: each.moving_from + each.database + "?" * each.pending
        for each in names.list()
        if each.name != "user:local"
    }


def test_the_code_of_the_guide_moves_users_and_posts(names: MemoryStore) -> None:
    guide = (Path(__file__).parents[2] / "docs/guides/moving-a-row.md").read_text()
    blocks = re.findall(r"```python\n(.*?)```", guide.partition("## With SQLAlchemy")[0], re.DOTALL)
    User.objects.create(username="alice").post_set.create(title="Hello")
    exec("".join(blocks).replace('"us"', '"other"'), {"User": User})  # noqa: S102
    assert places(names) == dict.fromkeys(("user:alice", "post:hello"), "us")
    assert Post.objects.using("other").get().author.username == "alice"


@pytest.mark.mysql_too
def test_a_row_moves_with_all_its_tables_and_names(names: MemoryStore) -> None:
    owner = uuid4()
    names.register("user:admin", str(owner), b"data", override=True)
    with bypass():  # its handle was never imported
        member = Member.objects.create(uid=owner, username="admin", handle="boss", bio="Hello")
    for _ in range(2):
        moved = move(member, to="other")
        assert (moved._state.db, moved.pk, moved.handle, moved.bio) == ("other", 2, "boss", "Hello")
        assert places(names) == {"user:admin": "us", "handle:boss": "us"}
    assert (User.objects.count(), names.lookup("user:admin").payload) == (0, b"data")
    move(moved, to="default").delete()
    assert places(names) == {}


@pytest.mark.mysql_too
def test_rows_that_belong_to_it_move_unless_they_are_dropped(names: MemoryStore) -> None:
    user = User.objects.create(username="alice")
    Note.objects.create(author=user, title="Kept")
    post = Post.objects.create(author=user, title="Dropped")
    before = places(names)
    with pytest.raises(InvalidRequest, match="means another row"):
        move(post, to="other")
    with pytest.raises(InvalidRequest, match="would not be the same"):  # its scope is its author
        move(Note.objects.get(), to="other", numbers={"django_site_user": {1: 1}})
    with pytest.raises(InvalidRequest, match="must map integers"):
        move(post, to="other", numbers={"django_site_user": 1})
    for misspelled in ("post", Post):
        with pytest.raises(InvalidRequest, match="no related table"):
            move(user, to="other", drop=[misspelled])
    with pytest.raises(InvalidRequest, match="in eu already"):
        move(user, to="default")
    with atomic(), pytest.raises(InvalidRequest, match="outside transactions"):
        move(user, to="other")
    assert places(names) == before
    moved = move(user, to="other", drop=["django_site_post"])
    assert moved.note_set.get().slug == "kept"
    assert places(names) == {"user:alice": "us", "kept": "us"}


def test_a_copy_does_not_overwrite_the_row_that_has_its_number_in_the_target() -> None:
    moving = Folder.objects.create(code="moving")
    moving.label_set.create()
    Folder.objects.using("other").create(code="local").label_set.create()
    move(moving, to="other")
    assert dict(Label.objects.using("other").values_list()) == {1: "local", 2: "moving"}


def test_a_parent_moves_with_the_row_of_its_subclass(names: MemoryStore) -> None:
    Member.objects.create(username="alice", handle="boss")
    assert move(User.objects.get(), to="other").member.handle == "boss"
    assert places(names) == {"user:alice": "us", "handle:boss": "us"}


@pytest.mark.parametrize("is_known", (False, True))
def test_repeating_a_move_keeps_the_copy_even_if_the_registry_does_not_know_it(
    names: MemoryStore, is_known: bool
) -> None:
    user = User.objects.create(username="alice")
    with bypass():
        User.objects.using("other").create(uid=user.uid, username="alice")
    if is_known:
        names.databases.update(
            "user:alice",
            str(user.uid),
            database="us",
            moving_from="eu",
            identity=identity_of(names, "us"),
        )
    assert move(user, to="other").username == "alice"
    assert (User.objects.count(), places(names)) == (0, {"user:alice": "us"})


@pytest.mark.mysql_too
def test_a_move_that_finds_a_copy_protects_the_original_too(
    names: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    with bypass():
        user = User.objects.create(username="alice")
        User.objects.using("other").create(uid=user.uid, username="alice")
    names.register("user:alice", str(user.uid))  # an import without a database
    monkeypatch.setattr("namestore.contrib.django.moves._Place.delete", lambda *_: None)  # a crash
    move(user, to="other").delete()
    assert places(names) == {"user:alice": "eu"}


@pytest.mark.parametrize("first", ("alice", ""))
def test_a_row_with_other_names_does_not_count_as_the_copy(names: MemoryStore, first: str) -> None:
    names.put_namespace("user", policy_from({"preset": "username"}))
    loaded_earlier = User.objects.create(username=first)
    moved = move(loaded_earlier, to="other")
    loaded_earlier.username = "alina"
    loaded_earlier.save()  # Django inserts it again
    with pytest.raises(InvalidRequest, match=r"differ in django_site_user\.username"):
        move(moved, to="default")
    assert User.objects.using("other").get(uid=moved.uid).username == first
    assert places(names) == {"user:alina": "eu"} | ({"user:alice": "us"} if first else {})


def test_a_copy_by_hand_is_refused_and_one_in_sql_can_get_its_name_back(names: MemoryStore) -> None:
    names.put_namespace("user", policy_from({"hold_back": 3600}), expected_version=1)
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


@pytest.mark.parametrize("database_url", SERVERS, indirect=True)
@pytest.mark.mysql_too
def test_a_move_copies_what_an_open_transaction_writes_to_the_original(database_url: str) -> None:
    user = User.objects.using("other").get()
    with sa.create_engine(database_url, poolclass=sa.NullPool).connect() as rival:
        rival.exec_driver_sql("UPDATE django_site_user SET bio = 'newer'")
        (commit := Timer(0.5, rival.commit)).start()
        moved = move(user, to="default")
        commit.join()
    assert moved.bio == "newer"


@pytest.mark.own_database
@pytest.mark.mysql_too
def test_rows_in_a_table_without_a_model_are_not_lost() -> None:
    user = User.objects.using("other").get()
    with connections["other"].cursor() as cursor:
        cursor.execute(
            "CREATE TABLE orders (buyer bigint, "
            "FOREIGN KEY (buyer) REFERENCES django_site_user (id))"
        )
        cursor.execute("INSERT INTO orders VALUES (1), (1), (1)")
    with pytest.raises(InvalidRequest, match="no table orders"):
        move(user, to="default")
    assert not User.objects.exists()
    move(user, to="default", drop=["orders"])
    assert (User.objects.count(), User.objects.using("other").count()) == (1, 0)


def test_a_name_of_another_owner_does_not_move(names: MemoryStore) -> None:
    names.register("user:alice", "another")
    with bypass():
        user = User.objects.create(username="alice")
    with pytest.raises(NameRefused):
        move(user, to="other")
    assert (User.objects.count(), User.objects.using("other").count()) == (1, 1)


@pytest.mark.mysql_too
def test_the_original_stays_while_its_copy_is_being_deleted() -> None:
    """That is what a move in the other direction does."""
    user = User.objects.create(username="alice")
    with bypass():
        User.objects.using("other").create(uid=user.uid, username="alice")
    rival = connections["other"].copy()
    rival.set_autocommit(False)
    rival.cursor().execute("DELETE FROM django_site_user")
    with pytest.raises(OperationalError):
        move(user, to="other")
    rival.close()
    assert User.objects.count() == 1
