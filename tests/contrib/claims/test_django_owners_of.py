"""`owners_of` lists the owners of exactly the rows that a deletion takes, the person first."""

from collections.abc import Iterator
from typing import Any
from uuid import uuid4

import pytest
from django.apps.registry import Apps
from django.db import connection, connections, models
from django.test.utils import CaptureQueriesContext
from django.utils.functional import SimpleLazyObject

from namestore.contrib.django import owners_of
from namestore.contrib.django.fields import UniqueNameField
from namestore.errors import InvalidRequest
from namestore.testing import MemoryStore
from tests.contrib.claims import django_site
from tests.contrib.claims.django_site.models import Guest, Member, Post, User

# These models are no part of the project, so other tests do not create or check their tables.
REGISTRY = Apps(["tests.contrib.claims"])


class Base(models.Model):
    class Meta:
        abstract, apps, app_label = True, REGISTRY, "claims"


class Story(Base):
    """It comes before its author in the list of models."""

    uid = models.UUIDField(default=uuid4, unique=True)
    author = models.ForeignKey("Author", models.CASCADE)
    slug = UniqueNameField(
        namespace="story", owner_field="uid", scope="author", max_length=20, null=True
    )


class Author(Base):
    """It has no name, but is the scope of some."""

    id = models.UUIDField(primary_key=True, default=uuid4)


class Club(Base):
    uid = models.UUIDField(default=uuid4, unique=True)
    founder = models.ForeignKey(Author, models.SET_NULL, null=True)
    parent = models.ForeignKey("self", models.CASCADE, null=True)
    name = UniqueNameField(namespace="club", owner_field="uid", max_length=20)


class Section(Base):
    id = models.CharField(primary_key=True, max_length=20)
    author = models.ForeignKey(Author, models.CASCADE)


class Alias(Base):
    """A club owns its name, whoever has written it."""

    club = models.ForeignKey(Club, models.CASCADE)
    section = models.ForeignKey(Section, models.CASCADE)
    name = UniqueNameField(namespace="alias", owner_field="club", scope="section", max_length=20)


class Reader(Base):
    """It has no name, but owns those of its addresses."""

    id = models.UUIDField(primary_key=True, default=uuid4)


class Address(Base):
    reader = models.ForeignKey(Reader, models.CASCADE)
    name = UniqueNameField(namespace="email", owner_field="reader", max_length=20)


class Visit(Base):
    """It has no name, and a reader can have very many."""

    reader = models.ForeignKey(Reader, models.CASCADE)


DB_CASCADE = getattr(models, "DB_CASCADE", models.CASCADE)  # since Django 6.1


class Shop(Base):
    """The database deletes its sales, its shelves and their products."""


class Sale(Base):
    shop = models.ForeignKey(Shop, DB_CASCADE)


class Shelf(Base):
    shop = models.ForeignKey(Shop, DB_CASCADE)


class Product(Base):
    id = models.UUIDField(primary_key=True, default=uuid4)
    shelf = models.ForeignKey(Shelf, DB_CASCADE)
    slug = UniqueNameField(namespace="product", max_length=20, protected=True)


@pytest.fixture
def names(namestore: MemoryStore, database_url: str) -> Iterator[MemoryStore]:
    django_site.connect("default", database_url)
    django_site.create_tables("default")
    if Story._meta.db_table not in connection.introspection.table_names():
        with connection.schema_editor() as editor:
            for model in REGISTRY.get_models():
                editor.create_model(model)
    yield namestore
    connections.close_all()


def test_the_person_comes_first_and_other_people_are_left_out(names: MemoryStore) -> None:
    marta = Member.objects.create(username="marta", handle="mk")
    posts = [Post.objects.create(author=marta, title=title) for title in ("One", "Two")]
    Post.objects.create(author=User.objects.create(username="bobby"), title="Gardens")
    in_request: Any = SimpleLazyObject(lambda: marta)
    for row in (marta, marta.user_ptr, Guest.objects.get(username="marta"), in_request):
        first, *others = owners_of(row)
        assert (first, sorted(others)) == (str(marta.uid), sorted(str(each.id) for each in posts))

    owners = owners_of(marta)
    marta.delete()
    assert names.erase(*owners)
    assert [each.name for each in names.list()] == ["post:gardens", "user:bobby"]


def test_a_row_comes_before_the_rows_of_its_own_table(names: MemoryStore) -> None:
    below = [Club.objects.create(name=f"club-{number}") for number in range(5)]
    top = Club.objects.create(name="top")
    Club.objects.exclude(pk=top.pk).update(parent=top)
    first, *others = owners_of(top)
    assert (first, sorted(others)) == (str(top.uid), sorted(str(each.uid) for each in below))


def test_a_person_without_a_name_is_listed_for_the_names_of_rows_that_are_gone(
    names: MemoryStore,
) -> None:
    author, reader = Author.objects.create(), Reader.objects.create()
    Story.objects.create(author=author, slug="my-divorce").delete()
    Address.objects.create(reader=reader, name="marta@example.org").delete()
    draft = Story.objects.create(author=author, slug=None)
    assert owners_of(author) == [str(author.id), str(draft.uid)]
    assert owners_of(reader) == [str(reader.id)]


def test_a_row_that_stays_and_a_scope_that_is_no_uuid_are_left_out(names: MemoryStore) -> None:
    author = Author.objects.create()
    club = Club.objects.create(founder=author, name="acme")
    section = Section.objects.create(id="news", author=author)
    Alias.objects.create(club=club, section=section, name="acme-inc")
    assert owners_of(author) == [str(author.id)]
    assert owners_of(section) == []


def test_tables_that_lead_to_no_name_are_not_read(names: MemoryStore) -> None:
    reader, shop = Reader.objects.create(), Shop.objects.create()
    Visit.objects.create(reader=reader)
    Sale.objects.create(shop=shop)
    product = Product.objects.create(shelf=Shelf.objects.create(shop=shop), slug="lamp")
    with CaptureQueriesContext(connection) as queries:
        assert owners_of(reader) == [str(reader.id)]
        assert owners_of(shop) == [str(product.id)]
    statements = "".join(each["sql"] for each in queries)
    read = [each for each in (Visit, Sale, Shelf) if each._meta.db_table in statements]
    assert read == [Shelf]


def test_a_deleted_row_is_refused(names: MemoryStore) -> None:
    marta = User.objects.create(username="marta")
    stale = User.objects.get()
    marta.delete()
    for row in (marta, stale):
        with pytest.raises(InvalidRequest, match="before you delete"):
            owners_of(row)
