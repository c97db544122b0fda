"""Which of Django's statements pass without the registry, on each kind of database."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, connections, models
from django.db.models import Count, F, Value
from django.db.models.functions import Lower, Upper
from django.db.models.signals import pre_delete
from django.db.transaction import atomic
from django.test.utils import isolate_apps

from namestore.contrib.django.fields import UniqueNameField
from namestore.errors import InvalidRequest
from namestore.testing import MemoryStore
from tests.applications import django_site
from tests.applications.databases import SERVERS
from tests.applications.django_site.models import (
    Account,
    Draft,
    Folder,
    Guest,
    Member,
    Note,
    Person,
    Post,
    Reply,
    User,
)
from tests.applications.test_django import command, held


@pytest.fixture(autouse=True)
def names(namestore: MemoryStore, database_url: str, tmp_path: Path) -> Iterator[MemoryStore]:
    for alias, url in (("default", database_url), ("other", f"sqlite:///{tmp_path}/other.db")):
        django_site.connect(alias, url, timeout=60, init_command="PRAGMA synchronous = OFF")
        django_site.create_tables(alias)
    yield namestore
    connections.close_all()


def refuse(*operations: Callable[[], Any]) -> None:
    """Checks that each operation is refused, and changes no row."""

    def rows() -> list[Any]:
        return [list(each.objects.values()) for each in (Draft, Folder, Member, Note, Person, User)]

    before = rows()
    for operation in operations:
        with pytest.raises(InvalidRequest, match="without namestore"):
            operation()
    assert rows() == before


def test_an_update_passes_if_it_changes_no_name() -> None:
    assert User.objects.update(username=Lower("username"), uid=uuid4()) == 0
    user = Member.objects.create(username="ann")
    note = user.note_set.create(slug="hello")
    Folder.objects.create(path="home")
    assert [
        User.objects.filter(username="bob").update(username="cem"),
        User.objects.filter(pk__in=[]).update(username="cem"),
        User.objects.update(username=Lower("username"), uid=user.uid, bio="changed"),
        Guest.objects.filter(note__slug="hello").order_by("bio").update(username="ann"),
        User.objects.annotate(notes=Count("note")).filter(notes=1).update(username="ann"),
        Member.objects.update(username="ann", handle=""),
        Account.objects.update(login=F("login")),
        Note.objects.bulk_update([note], ["slug", "author", "title"]),
        user.note_set.update(author=user),
        Folder.objects.update(city=None),
    ] == [0, 0, 1, 1, 1, 1, 1, 1, 1, 1]
    assert Account.objects.get().bio == "changed"
    bob = User.objects.create(username="bob")
    refuse(
        lambda: User.objects.update(username=Upper("username")),  # the same for MySQL's collation
        lambda: User.objects.filter(username="ann").update(username="ann "),
        lambda: User.objects.update(username="ann"),
        lambda: User.objects.update(username=""),
        lambda: User.objects.filter(note__slug="hello").update(username="cem"),
        lambda: Member.objects.update(handle=None, username="cem"),
        lambda: Member.objects.update(handle="ann"),
        lambda: Note.objects.update(author=bob),
        lambda: Folder.objects.update(city="rome"),
    )
    assert "exit" not in command("namestore_reconcile")


def test_an_update_can_change_rows_that_get_no_name() -> None:
    Draft.objects.create(slug="inside", stars=10)
    Draft.objects.create(slug="OUTSIDE")
    Person.objects.create(username="bob", is_active=False)
    folder = Folder.objects.create(path="")
    assert Draft.objects.update(slug=Lower("slug")) == 2
    assert sorted(Draft.objects.values_list("slug", flat=True)) == ["inside", "outside"]
    assert (Folder.objects.update(city="rome"), Folder.objects.get().city) == (1, "rome")
    Reply.objects.create()
    assert (Reply.objects.update(folder=folder), Reply.objects.get().folder) == (1, folder)
    refuse(
        lambda: Person.objects.update(is_active=True),
        lambda: Draft.objects.filter(stars=0).update(slug="other", stars=10),
        lambda: Folder.objects.update(city="oslo", path="home"),
        lambda: Folder.objects.update(id=uuid4()),
    )


def test_an_insert_passes_if_its_rows_have_no_names(names: MemoryStore) -> None:
    user = User.objects.create(username="ann")
    User.objects.bulk_create([User(username="")])
    Folder.objects.bulk_create([Folder(city="rome"), Folder(city="oslo")])
    Person.objects.bulk_create([Person(username="ann", is_active=False), Person(username="admin")])
    target = ["uid"] if connection.features.supports_update_conflicts_with_target else []
    refuse(
        lambda: Person.objects.bulk_create([Person(username="admin"), Person(username="bob")]),
        lambda: Person.objects.bulk_create([Person(username="bob", is_active=Value(True))]),
        lambda: Draft.objects.bulk_create([Draft(slug="hello", stars="9.01")]),
        lambda: Post.objects.bulk_create([Post(author=user, title="Hello")]),
        lambda: User.objects.bulk_create([User(username=0)], ignore_conflicts=True),
        lambda: User.objects.bulk_create(
            [User(uid=user.uid, username="")],
            update_conflicts=True,
            update_fields=["username"],
            unique_fields=target,
        ),
    )
    assert held(names) == ["user:ann"]
    assert "exit" not in command("namestore_reconcile")


def test_a_deletion_without_signals_passes_only_for_rows_without_names(names: MemoryStore) -> None:
    user = User.objects.create(username="ann")
    folder = Folder.objects.create()
    for slug in ("", "hello"):
        Reply.objects.create(folder=folder, slug=slug)
    Person.objects.create(username="bob", is_active=False)
    assert Person.objects.all()._raw_delete("default") == 1
    assert Reply.objects.filter(folder__path="", slug="")._raw_delete("default") == 1
    assert Account.objects.filter(login="bob").delete()[0] == 0
    with atomic():
        pre_delete.send(User, instance=user, using="default")
        refuse(lambda: User.objects.all()._raw_delete("default"))
    refuse(
        lambda: models.sql.DeleteQuery(User).delete_batch([user.pk], "default"),
        lambda: Reply.objects.filter(folder__path="")._raw_delete("default"),
        lambda: Account.objects.get().delete(),
    )
    folder.delete()
    assert held(names) == ["user:ann"]


@contextmanager
def just_before(verb: str, interfere: Callable[[], object]) -> Iterator[None]:
    """Runs a function on another connection, between the check and the statement."""

    def execute(run: Any, sql: str, *more: Any) -> Any:
        if sql.startswith(verb):
            with ThreadPoolExecutor() as pool:
                pool.submit(lambda: (interfere(), connections.close_all())).result()
        return run(sql, *more)

    with connection.execute_wrapper(execute):
        yield


@pytest.mark.parametrize("database_url", SERVERS, indirect=True)
def test_a_row_that_gets_its_name_after_the_check_keeps_it() -> None:
    with just_before("UPDATE", lambda: User.objects.create(username="ann")):
        assert User.objects.update(username="bob", bio="changed") == 0
    with just_before("DELETE", lambda: Person.objects.create(username="cem")):
        assert Person.objects.all()._raw_delete("default") == 0
    assert "exit" not in command("namestore_reconcile")


@pytest.mark.newest_django
def test_a_cascade_of_the_database_is_refused_also_if_it_comes_late() -> None:
    with isolate_apps("tests.applications.django_site"):

        def model(name: str, /, **fields: Any) -> Any:
            meta = type("Meta", (), {"app_label": "django_site"})
            key = models.UUIDField(primary_key=True, default=uuid4)
            given = {"__module__": __name__, "Meta": meta, "id": key, **fields}
            return type(name, (models.Model,), given)

        country = model("Country")
        city = model("City", country=models.ForeignKey(country, models.DB_CASCADE))
        shop = model("Shop", name=UniqueNameField(namespace="shop", max_length=9))
        shop.add_to_class("city", models.ForeignKey(city, models.DB_CASCADE))
        for write in (shop(name="acme").save, country().delete):
            with pytest.raises(ImproperlyConfigured, match="DB_CASCADE"):
                write()
