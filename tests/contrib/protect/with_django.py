"""The fields for Django on protected columns. test_fields.py runs it, with the two databases."""

import json
import sys
import uuid
from typing import Any

import django
import pytest
from django.conf import settings

from namestore import Refusal, errors
from tests.support.protected import held, run_cli

GIVEN = json.loads(sys.argv[1])
settings.configure(
    INSTALLED_APPS=["namestore.contrib.django", "tests.contrib.protect"],
    DATABASES=GIVEN["databases"],
    NAMESTORE={"ENDPOINTS": GIVEN["endpoints"], "DATABASE": GIVEN["names"], "TIMEOUT": 60},
)
django.setup()


def main() -> None:
    from django import forms
    from django.core import checks
    from django.core.management import CommandError, call_command
    from django.db import IntegrityError, connections, models
    from django.utils import translation

    from namestore.contrib.django import client, name_options
    from namestore.contrib.django.fields import UniqueNameField, UniqueSlugField
    from tests.contrib.claims.django_moves import move

    class Member(models.Model):
        id = models.UUIDField(primary_key=True, default=uuid.uuid4)
        name = UniqueNameField(namespace="dj", max_length=30)

        class Meta:
            app_label, db_table = "protect", "dj_member"

    class Post(models.Model):
        id = models.UUIDField(primary_key=True, default=uuid.uuid4)
        author = models.ForeignKey(Member, models.SET_NULL, null=True)
        slug = UniqueSlugField(
            namespace="dj-post", scope="author", populate_from="title", protected=True
        )
        title = "Hello"

        class Meta:
            app_label, db_table = "protect", "dj_post"

    class Book(models.Model):
        class Meta:
            app_label, db_table = "protect", "dj_book"

    class Page(models.Model):
        id = models.UUIDField(primary_key=True, default=uuid.uuid4)
        book = models.ForeignKey(Book, getattr(models, "DB_CASCADE", models.CASCADE))
        name = UniqueNameField(
            namespace="dj-page", max_length=30, condition=~models.Q(name="5%"), protected=True
        )

        class Meta:
            app_label, db_table = "protect", "dj_page"

    def protect(column: str, namespace: str, *options: str) -> None:
        for words in GIVEN["protect"]:
            given = [column if each == "t.c" else each for each in words]
            ran = run_cli(*given, "--namespace", namespace, *options)
            assert ran.code == 0, ran.text

    for alias in GIVEN["names"]:
        call_command("migrate", database=alias, verbosity=0)
        with connections[alias].schema_editor() as editor:
            for model in (Member, Post, Book, Page):
                editor.create_model(model)
    here: Any = Member.objects
    there: Any = here.using("us")
    alice = here.create(name="alice")
    with pytest.raises(errors.InvalidRequest):
        here.bulk_create([Member(name="early")])
    with pytest.raises(errors.ConfigError, match="--scope-column author_id"):
        Post(author=alice).save()

    def unprotected() -> str:
        tags, databases = [checks.Tags.database], ["us"]
        return str(checks.run_checks(None, tags, True, databases))

    assert "--scope-column author_id" in unprotected()
    protect("dj_member.name", "dj")
    scope = "dj_post.slug", "dj-post", "--scope-column", "author_id", "--scope-prefix"
    protect(*scope, "member.", "--despite-owners")
    with pytest.raises(errors.ConfigError, match="do not match the field"):
        Post(author=alice).save()
    protect(*scope, "", "--new-scope")
    assert "dj-post" not in unprotected()
    here.bulk_create([Member(name="bob"), Member(name="carl"), Member(name="dora")])
    here.filter(name="carl").update(name="carla")
    there.create(name="erin")
    for write in (
        lambda: there.bulk_create([Member(name="ALICE")]),
        lambda: here.create(name="alice"),  # the table's index refuses this one
    ):
        with pytest.raises(errors.NameRefused) as raised:
            write()
        assert isinstance(raised.value, IntegrityError)
        assert (raised.value.field, raised.value.refusal) == ("name", Refusal.TAKEN)
    form = forms.modelform_factory(Member, fields=["name"])({"name": "Erin"})
    assert form.errors["name"] == ["This name is already taken."]
    with translation.override("de"), pytest.raises(errors.NameRefused) as raised:
        here.create(name="a b c")
    assert "Leerzeichen" in raised.value.message

    with pytest.raises(errors.NameRefused) as raised:
        here.create(name="admin")
    assert raised.value.refusal is Refusal.RESERVED_WORD
    with name_options(override=True):
        here.create(name="admin")
    with name_options(skip_hold_back=True):
        here.get(name="dora").delete()
    held(client(), "dj")
    there.create(name="dora")

    posts = [Post(author=alice), Post(author=alice)]
    for post in posts:
        post.save()
    assert [post.slug for post in posts] == ["hello", "hello-2"]
    posts[1].slug = ""
    posts[1].save()
    assert posts[1].slug == "hello-2"
    posts[0].delete()
    alice.delete()
    move(here.get(name="bob"), "us", GIVEN["names"]["default"])

    book = Book.objects.create()
    if hasattr(models, "DB_CASCADE"):  # since Django 6.1
        with pytest.raises(errors.ConfigError, match="no working triggers"):
            Book.objects.all().delete()
    protect("dj_page.name", "dj-page")
    with pytest.raises(errors.ConfigError, match="do not match the field"):
        Page.objects.create(book=book, name="home")
    with pytest.raises(CommandError, match="do not match the field"):
        call_command("namestore_reconcile", fix=True, release=True)
    protect("dj_page.name", "dj-page", "--where", "name <> '5%'")
    Page.objects.create(book=book, name="home")
    assert held(client(), "dj-page").keys() == {"home"}
    book.delete()


if __name__ == "__main__":
    main()
