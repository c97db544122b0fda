"""Which of Django's statements pass without the registry, on each kind of database."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any
from uuid import uuid4

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import connection, connections, models
from django.db.models import Count, F
from django.db.models.functions import Lower
from django.db.models.signals import post_delete, pre_delete
from django.db.transaction import atomic
from django.test.utils import isolate_apps

from namestore.contrib.django.fields import UniqueNameField
from namestore.errors import InvalidRequest
from namestore.testing import MemoryStore
from tests.contrib.claims import django_site
from tests.contrib.claims.databases import SERVERS
from tests.contrib.claims.django_site.models import (
    Account,
    Draft,
    Folder,
    Guest,
    Member,
    Note,
    Person,
    Reply,
    User,
)
from tests.contrib.claims.test_django import command, held


@pytest.fixture(autouse=True)
def names(namestore: MemoryStore, database_url: str, sqlite_url: str) -> Iterator[MemoryStore]:
    for alias, url in (("default", database_url), ("other", sqlite_url)):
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


@pytest.mark.mysql_too
def test_an_update_of_a_guarded_column_passes_only_if_it_matches_no_row() -> None:
    assert User.objects.update(username=Lower("username"), uid=uuid4()) == 0
    user = Member.objects.create(username="ann")
    note = user.note_set.create(slug="hello")
    Folder.objects.create(path="")
    Person.objects.create(username="bob", is_active=False)
    assert User.objects.update(bio="changed") == 1
    assert User.objects.filter(pk__in=[]).update(username="cem") == 0
    assert Member.objects.filter(username="bob").update(handle="cem", bio="lost") == 0
    assert Account.objects.get().bio == "changed"
    refuse(
        lambda: User.objects.update(username="ann"),
        lambda: User.objects.update(uid=user.uid),
        lambda: Guest.objects.filter(note__slug="hello").order_by("bio").update(username="cem"),
        lambda: User.objects.annotate(notes=Count("note")).filter(notes=1).update(username="cem"),
        lambda: Member.objects.update(handle=None, username="cem"),
        lambda: Account.objects.update(login=F("login")),
        lambda: Note.objects.bulk_update([note], ["slug"]),
        lambda: user.note_set.update(author=user),
        lambda: Folder.objects.update(city="rome"),
        lambda: Person.objects.update(username="cem"),
        lambda: Person.objects.update(is_active=True),
    )
    assert "exit" not in command("namestore_reconcile")


def test_a_bulk_insert_is_refused_also_for_rows_without_names() -> None:
    refuse(
        lambda: User.objects.bulk_create([User(username="")]),
        lambda: Person.objects.bulk_create([Person(username="ann", is_active=False)]),
    )
    with pytest.raises(InvalidRequest, match=r"save\(\).*protect"):
        User.objects.bulk_create([User(username="ann")], ignore_conflicts=True)


@isolate_apps("tests.contrib.claims.django_site")
def test_the_sql_of_a_package_cannot_write_an_owner_or_a_name_through_any_model() -> None:
    """Packages such as django-pgbulk build their own statements, but let fields prepare values."""

    class Tag(models.Model):
        slug = UniqueNameField(namespace="tag", primary_key=True, max_length=9)

        class Meta:
            app_label = "django_site"

    for model, name in ((User, "uid"), (Account, "login"), (Tag, "slug")):
        refuse(partial(model._meta.get_field(name).get_db_prep_save, uuid4().hex, connection))


@pytest.mark.mysql_too
def test_a_deletion_without_signals_is_refused(names: MemoryStore) -> None:
    def delete_batch(*rows: User) -> None:
        models.sql.DeleteQuery(User).delete_batch([row.pk for row in rows], "default")

    user, other = (User.objects.create(username=each) for each in ("ann", "bob"))
    folder = Folder.objects.create()
    for slug in ("", "hello"):
        Reply.objects.create(folder=folder, slug=slug)
    refuse(lambda: Person.objects.all()._raw_delete("default"))
    with atomic():
        pre_delete.send(User, instance=user, using="default")
        refuse(lambda: User.objects.all()._raw_delete("default"), lambda: delete_batch(user, other))
        post_delete.send(User, instance=user, using="default")
        refuse(lambda: delete_batch(user))
    refuse(
        lambda: delete_batch(user),
        lambda: Reply.objects.filter(folder__path="")._raw_delete("default"),
        lambda: Account.objects.get(login="ann").delete(),
    )
    folder.delete()
    assert held(names) == ["user:ann", "user:bob"]


@pytest.mark.parametrize("database_url", SERVERS, indirect=True)
@pytest.mark.mysql_too
def test_a_row_that_gets_its_name_after_the_check_keeps_it() -> None:
    def sign_up() -> None:
        User.objects.create(username="ann")
        connections.close_all()

    def after_the_check(run: Any, sql: str, *more: Any) -> Any:
        result = run(sql, *more)
        if sql.endswith("LIMIT 1"):
            with ThreadPoolExecutor() as pool:
                pool.submit(sign_up).result()
        return result

    with connection.execute_wrapper(after_the_check):
        assert User.objects.update(username="bob") == 0
    assert User.objects.get().username == "ann"
    assert "exit" not in command("namestore_reconcile")


@pytest.mark.newest_django
def test_a_cascade_of_the_database_is_refused_also_if_it_comes_late() -> None:
    with isolate_apps("tests.contrib.claims.django_site"):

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
