"""Conditions, options and names that change their column in Django, on each kind of database."""

import asyncio
import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import Mock

import pytest
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import IntegrityError, connections
from django.db.models import F
from django.db.models.functions import Now
from django.db.transaction import atomic, set_rollback
from django.forms import modelform_factory
from django.test import RequestFactory, override_settings
from django.utils.module_loading import import_string

from namestore import PRESETS, Refusal
from namestore.client.transport.channel import Channel
from namestore.contrib._claims._options import current_options
from namestore.contrib.django import bypass, get_by_name, name_options
from namestore.contrib.django.fields import PartialUniqueConstraint
from namestore.contrib.django.views import LiveCheckView
from namestore.errors import ConfigError, InvalidRequest, NameRefused, PermissionDenied
from namestore.policy import policy_from
from namestore.testing import MemoryStore
from tests.contrib.claims import django_site
from tests.contrib.claims.django_moves import move
from tests.contrib.claims.django_site.models import Article, Draft, Person
from tests.contrib.claims.test_django import command, held

pytestmark = pytest.mark.full

PersonForm = modelform_factory(Person, fields=["username", "alias", "is_active"])


@pytest.fixture(autouse=True)
def names(namestore: MemoryStore, database_url: str, sqlite_url: str) -> Iterator[MemoryStore]:
    namestore.put_namespace("user", policy_from({"preset": "username", "names_per_owner_max": 2}))
    namestore.put_namespace("post", PRESETS["slug"])
    for alias, url in (("default", database_url), ("other", sqlite_url)):
        django_site.connect(alias, url, timeout=60, init_command="PRAGMA synchronous = OFF")
        django_site.create_tables(alias)
    yield namestore
    connections.close_all()


def change(row: Any, **values: Any) -> None:
    vars(row).update(values)
    row.save(update_fields=list(values))


def refusal(row: Any, **values: Any) -> Refusal:
    with pytest.raises(NameRefused) as caught:
        change(row, **values)
    row.refresh_from_db()
    return caught.value.refusal


def errors(row: Person | None, **data: Any) -> dict[str, str]:
    form = PersonForm({"is_active": True, **data}, instance=row and Person.objects.get(pk=row.pk))
    return {key: each[0].code for key, each in form.errors.as_data().items()}


def test_a_row_has_its_name_only_inside_the_condition(names: MemoryStore) -> None:
    for alias in ("default", "other"):
        Person.objects.using(alias).create(username="admin")
        Person.objects.using(alias).create(username="<jane>", is_active=False)
    jane = Person.objects.create(username="jane")
    assert held(names) == ["user:jane"]

    outdated = Person.objects.get(pk=jane.pk)
    change(jane, is_active=False)
    assert (held(names), names.check("user:jane").refusal) == ([], Refusal.HELD_BACK)
    change(outdated, username="janet")  # the stored row decides, not the instance
    assert held(names) == []
    change(jane, is_active=True)
    assert held(names) == ["user:janet"]
    assert refusal(jane, username="root") is Refusal.RESERVED_WORD

    change(jane, left=Now())
    assert names.register("user:janet", "another", override=True)
    assert refusal(jane, left=None) is Refusal.TAKEN
    assert jane.left is not None
    jane.delete()
    assert names.lookup("user:janet").owner == "another"


def test_one_save_anonymises_and_the_old_name_leads_nowhere(names: MemoryStore) -> None:
    jane = Person.objects.create(username="jane")
    change(jane, username="jane.doe")
    change(jane, username=f"deleted_{jane.pk}", is_active=False)
    assert held(names) == []
    assert [names.resolve(each).redirect for each in ("user:jane", "user:jane.doe")] == [None] * 2


def test_a_slug_is_generated_when_its_row_enters(names: MemoryStore) -> None:
    first, second = (Draft.objects.create(title="Hello", stars=2) for _ in range(2))
    assert (first.slug, held(names)) == ("", [])
    outdated = Draft.objects.get(pk=first.pk)
    first.stars = second.stars = 10  # as a text, it would be less than 9
    second.save()
    first.save(update_fields=["stars"])
    first.refresh_from_db()
    assert (first.slug, held(names)) == ("hello-2", ["post:hello", "post:hello-2"])
    change(first, slug="chosen")
    change(outdated, stars=11)  # its own slug is still empty
    assert held(names) == ["post:chosen", "post:hello"]


def test_a_slug_comes_from_the_function_of_its_field_and_is_no_route() -> None:
    slugs = [Draft.objects.create(title=each, stars=10).slug for each in ("Für", "FÜR", "New")]
    assert slugs == ["fuer", "fuer-2", "new-2"]
    field = Draft._meta.get_field("slug")
    assert field.clone().slugify is field.slugify  # as in a migration


def test_allow_unicode_keeps_the_script_in_a_slug_that_the_field_and_its_form_accept() -> None:
    form = modelform_factory(Article, fields=["title", "slug"])
    for title in ("東京の天気", "हिंदी में जानकारी", "แก้ไข คำ"):
        article = Article.objects.create(title=title)
        assert article.slug == title.replace(" ", "-")
        assert form({"title": title, "slug": article.slug}, instance=article).errors == {}
    for slug in ("हिंदी में", "\u0902"):
        assert form({"title": "a", "slug": slug}).has_error("slug", "invalid")
    assert Article._meta.get_field("slug").clone().allow_unicode
    assert modelform_factory(Draft, fields=["slug"])({"slug": "में"}).has_error("slug", "invalid")


@pytest.mark.parametrize("database_url", ("sqlite",), indirect=True)
def test_a_migration_keeps_the_index_that_mysql_can_leave_out() -> None:
    (index,) = Draft._meta.constraints
    assert import_string(index.deconstruct()[0]) is type(index) is PartialUniqueConstraint


@pytest.mark.mysql_too
def test_the_columns_of_a_condition_are_guarded(names: MemoryStore) -> None:
    jane = Person.objects.create(username="jane")
    with pytest.raises(InvalidRequest):
        Person.objects.update(is_active=False)
    with pytest.raises(InvalidRequest):
        change(jane, is_active=~F("is_active"))
    draft = Draft.objects.create(slug="hello")
    if connections["default"].vendor != "sqlite":  # which does not round
        with pytest.raises(ConfigError, match="outside the condition"):
            change(draft, stars="9.01")
    assert held(names) == ["user:jane"]


@pytest.mark.mysql_too
def test_forms_look_ups_reconciling_moves_and_the_index_follow_the_condition(
    names: MemoryStore,
) -> None:
    former = Person.objects.create(username="jane", is_active=False)
    jane = Person.objects.create(username="jane")
    assert errors(former, username="jane") == {"username": "taken"}
    assert errors(former, username="jane", is_active=False) == errors(None, username="admin") == {}
    assert {get_by_name(Person, each, field="username") for each in ("jane", "JANE")} == {jane}
    assert "exit" not in command("namestore_reconcile")
    if connections["default"].features.supports_partial_indexes:
        with bypass(), pytest.raises(IntegrityError), atomic():
            Person.objects.create(username="jane")
    move(former, to="other")
    assert [(each.database, each.moving_from) for each in names.list()] == [("eu", "")]
    with pytest.raises(Person.DoesNotExist):
        get_by_name(Person.objects.using("other"), "jane", field="username")


@pytest.mark.parametrize(
    ("username", "alias"), (("bob", None), ("BOB", "carol"), ("carol", "Alice"), ("Bob", "alice"))
)
def test_a_name_moves_between_the_columns_of_a_row(
    names: MemoryStore, username: str, alias: str | None
) -> None:
    row = Person.objects.create(username="alice", alias="bob")
    assert errors(row, username=username, alias=alias) == {}
    with atomic():
        change(row, username=username, alias=alias)
        set_rollback(True)
    change(row, username=username, alias=alias)
    wanted = {f"user:{each}" for each in (username, alias) if each}
    assert {each.display_name + "?" * each.pending for each in names.list()} == wanted
    if alias is None:
        assert get_by_name(Person, "alice", field="username", follow_renames=True) == row


def test_two_columns_neither_share_a_name_nor_take_that_of_another_row(names: MemoryStore) -> None:
    row = Person.objects.create(username="alice", alias="bob")
    Person.objects.using("other").create(username="carol")
    assert errors(row, username="bob", alias="bob") == {"username": "taken"}
    assert refusal(row, username="bob") is Refusal.TAKEN
    assert refusal(row, username="bob", alias="carol") is Refusal.TAKEN
    assert held(names) == ["user:alice", "user:bob", "user:carol"]


def test_an_override_passes_the_policy_in_saves_and_forms_but_never_a_row(
    names: MemoryStore,
) -> None:
    def live_check() -> str | None:
        view = LiveCheckView.as_view(model=Person, field="username")
        return json.loads(view(RequestFactory().get("/", {"name": "root"})).content)["code"]

    assert errors(None, username="root") == {"username": "reserved_word"}
    assert live_check() == "reserved_word"
    with name_options(override=True):
        assert live_check() is None
        assert errors(None, username="root") == {}
        Person.objects.using("other").create(username="root")
        assert errors(None, username="root") == {"username": "taken"}
        assert refusal(Person.objects.create(username="jane"), username="root") is Refusal.TAKEN
    assert [each.override for each in names.history("user:root").holdings] == [True]


def test_a_merge_in_one_transaction_happens_wholly_or_not_at_all(names: MemoryStore) -> None:
    for username in ("carol", "carol2"):
        Person.objects.create(username=username)
    for commits, left in ((False, ["user:carol", "user:carol2"]), (True, ["user:carol"])):
        duplicate, survivor = Person.objects.order_by("username")
        with atomic():
            duplicate.delete()
            with name_options(override=True):
                change(survivor, username="carol")
            set_rollback(not commits)
        command("namestore_sweep")
        assert held(names) == left
    assert names.resolve("user:carol2").redirect.owner == str(survivor.pk)


def test_options_decide_how_the_old_name_ends_even_if_the_commit_comes_later(
    names: MemoryStore,
) -> None:
    jane, bob = (Person.objects.create(username=each) for each in ("jane", "bob"))
    with atomic(), name_options(redirect=False):
        change(jane, username="janet")
        with name_options(skip_hold_back=True):
            bob.delete()
    assert names.resolve("user:jane").redirect is None
    refusals = [names.check(each).refusal for each in ("user:jane", "user:bob")]
    assert refusals == [Refusal.HELD_BACK, None]
    assert names.history("user:bob").holdings[-1].skipped_hold_back


@pytest.mark.parametrize("database_url", ("sqlite",), indirect=True)
def test_options_end_with_their_block_and_stay_in_their_thread_or_task(names: MemoryStore) -> None:
    async def overrides() -> bool:
        return current_options().override

    async def main() -> None:
        before = asyncio.create_task(overrides())
        with name_options(override=True), name_options(redirect=False):
            await Person.objects.acreate(username="root")
            await sync_to_async(connections.close_all)()
            assert not await before
            with ThreadPoolExecutor() as threads:
                assert not threads.submit(current_options).result().override
            outliving = asyncio.create_task(overrides())
        assert not await outliving

    asyncio.run(main())
    assert held(names) == ["user:root"]
    with pytest.raises(InvalidRequest, match="give True or False"), name_options(override="no"):
        pass


@pytest.mark.mysql_too
def test_a_reset_frees_only_the_names_of_its_database(
    names: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    for alias, username in (("default", "gone"), ("other", "other")):
        Person.objects.using(alias).create(username=username)
    names.register("user:imported", "someone")
    with bypass():
        Person.objects.filter(username="gone").delete()
    with atomic():
        Person.objects.create(username="undone")
        set_rollback(True)
    monkeypatch.setattr("builtins.input", lambda _: "yes")
    assert "  'user:gone'\n" in (output := command("namestore_reset"))
    assert "exit 1: cancelled" in output
    assert "user:gone" in names
    monkeypatch.setattr("builtins.input", lambda _: "eu")
    assert "Freed 1 name of eu.\nIf the database still has rows" in command("namestore_reset")
    assert held(names) == ["user:imported", "user:other"]
    Person.objects.create(username="gone")
    command("namestore_reset", "--database", "other", "--noinput")
    assert held(names) == ["user:gone", "user:imported"]


@pytest.mark.parametrize("name", ("policies", "reconcile", "reset", "sweep"))
def test_a_command_without_access_exits_with_5(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    given = settings.NAMESTORE | {"POLICIES": {"user": "username"}}
    with override_settings(NAMESTORE=given), monkeypatch.context() as patch:
        patch.setattr(Channel, "call", Mock(side_effect=PermissionDenied("no right")))
        assert re.search("exit 5: .*no right", command(f"namestore_{name}"))
