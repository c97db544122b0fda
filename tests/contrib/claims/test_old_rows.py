"""A sweep registers no old rows, and fails until a person has done so."""

# ruff: noqa: S608  # the tests name their own tables

from contextlib import ExitStack
from pathlib import Path
from unittest.mock import Mock
from uuid import uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, mapped_column

from namestore import PRESETS, NameStore
from namestore.client.values.databases import Comparison
from namestore.contrib._claims import SOURCES, STATE
from namestore.contrib.reconcile._results import (
    Lacks,
    Passed,
    Result,
    Undecided,
    last_comparison,
    result_from,
    text_of,
)
from namestore.contrib.sqlalchemy import attach, unique_name
from namestore.contrib.sqlalchemy._reconcile import _named_rows
from namestore.errors import ConfigError, RevisionCompacted
from namestore.testing import MemoryStore, registry
from tests.contrib.claims.pages import Base, Page, Site
from tests.contrib.claims.test_labels import admit_as_successor, lost, rename
from tests.support.labels import identity_of

pytestmark = pytest.mark.full


class Folders(DeclarativeBase):
    pass


class Folder(Folders):
    __tablename__ = "folders"
    id = mapped_column(sa.Uuid, primary_key=True, default=uuid4)
    name = unique_name("page", sa.String(30))


@pytest.fixture
def site(namestore: MemoryStore, stack: ExitStack, tmp_path: Path) -> Site:
    site = Site(f"sqlite:///{tmp_path}/db", namestore, stack)
    site.begin(Page(name="new")).commit()
    return site


def execute(site: Site, *statements: str) -> None:
    with site.engine.begin() as connection:
        for statement in statements:
            connection.exec_driver_sql(statement)


def add_old(site: Site, *names: str, table: str = "pages") -> None:
    execute(site, *(f"INSERT INTO {table} VALUES ('{uuid4().hex}', '{name}')" for name in names))


def assert_fails(site: Site, name: str) -> None:
    with pytest.raises(ConfigError, match=rf"{name}.*reconcile\(Base.metadata, fix=True\)"):
        site.database.sweep()


def comparison(site: Site) -> Comparison:
    return last_comparison(site.names.databases.get("eu"), "page")


def forbid_reading_all_rows(monkeypatch: pytest.MonkeyPatch, *, but: str = "") -> None:
    def read(connection, field, schema, owners):
        table = field.columns[0].table.name
        assert owners is not None or table == but, f"the sweep reads all rows of {table}"
        return _named_rows(connection, field, schema, owners)

    monkeypatch.setattr("namestore.contrib.sqlalchemy._reconcile._named_rows", read)


def drop_the_feed(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    changes = Mock(side_effect=RevisionCompacted("too old"))
    monkeypatch.setattr(type(site.names.databases), "changes", changes)


@pytest.mark.parametrize("name", ("judy", "admin"))
def test_sweeps_settle_heal_and_fail_until_an_old_row_is_registered(
    site: Site, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    site.names.put_namespace("page", PRESETS["username"])
    add_old(site, name)
    assert_fails(site, f"page:{name}")
    with lost(str(site.engine.url), "pages"):
        rename(site, "new", None)
    site.crash(Page(name="undone"))
    with monkeypatch.context() as patch:
        forbid_reading_all_rows(patch)
        assert_fails(site, f"page:{name}")
    assert site.held() == ["page:new"]

    site.database.reconcile(Base.metadata, fix=True)
    site.database.sweep()
    forbid_reading_all_rows(monkeypatch)
    site.database.sweep()


def test_the_failure_ends_with_the_last_old_row(site: Site) -> None:
    add_old(site, "one", "two")
    for _ in range(2):
        assert_fails(site, "page:(one|two)")
        execute(
            site, "DELETE FROM pages WHERE id = (SELECT min(id) FROM pages WHERE name != 'new')"
        )
    site.database.sweep()
    assert comparison(site).missing == 0  # a sweep may replace the comparison of a sweep


def test_a_copy_with_a_new_label_changes_no_record(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = list(site.names.list())
    site.database = attach(site.engine, site.names, database="staging")
    assert_fails(site, "page:new")
    drop_the_feed(site, monkeypatch)
    assert_fails(site, "page:new")
    assert list(site.names.list()) == before


def test_a_column_is_checked_although_an_earlier_release_has_swept_it(site: Site) -> None:
    site.database.sweep()
    execute(site, f"DELETE FROM {STATE} WHERE id LIKE 'checked.%'")
    add_old(site, "old")
    assert_fails(site, "page:old")


def test_a_further_column_is_checked(site: Site) -> None:
    site.database.sweep()
    Folders.metadata.create_all(site.engine)
    add_old(site, "old", table="folders")
    site.begin(Folder(name="first")).commit()
    assert_fails(site, "page:old")


def test_rows_are_checked_again_after_a_dry_run_has_missed_a_name(site: Site) -> None:
    site.database.sweep()
    add_old(site, "later")
    site.database.sweep()
    site.database.reconcile(Base.metadata)
    assert_fails(site, "page:later")


def test_a_registry_that_has_not_seen_the_rows_gets_none_from_a_sweep(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.database.sweep()
    add_old(site, "old")
    site.names.databases.report("eu", identity_of(site.names), forgets=["page"])
    drop_the_feed(site, monkeypatch)
    assert_fails(site, "page:old")


def test_a_result_holds_for_one_registry(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.database.sweep()
    with registry() as own_registry:  # the database is now a copy
        site.names, site.database = own_registry, attach(site.engine, own_registry, database="eu")
        site.begin(Page(name="first")).commit()
        site.database.reconcile(Base.metadata)  # so this registry has a comparison, too
        drop_the_feed(site, monkeypatch)
        assert_fails(site, "page:new")
        assert site.held() == ["page:first"]


@pytest.mark.parametrize("old_name", ("old", "new"), ids=("free", "duplicate"))
@pytest.mark.parametrize("has_feed", (True, False))
def test_a_sweep_ends_no_warning_about_a_table_that_it_does_not_read(
    site: Site, monkeypatch: pytest.MonkeyPatch, old_name: str, has_feed: bool
) -> None:
    if not has_feed:  # only rows that have passed are compared in its place
        site.database.sweep()
        drop_the_feed(site, monkeypatch)
    Folders.metadata.create_all(site.engine)
    add_old(site, old_name, table="folders")
    site.database.reconcile([Base.metadata, Folders.metadata])
    warning = comparison(site)
    assert warning.missing + warning.differences == 1
    site.database.sweep()
    assert comparison(site) == warning
    if has_feed:
        forbid_reading_all_rows(monkeypatch)
        site.database.sweep()


def test_a_further_column_costs_a_check_of_its_own_rows(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.database.sweep()
    Folders.metadata.create_all(site.engine)
    site.begin(Folder(name="first")).commit()
    forbid_reading_all_rows(monkeypatch, but="folders")
    monkeypatch.setattr(NameStore, "list", lambda *_, **__: pytest.fail("it lists all names"))
    site.database.sweep()
    forbid_reading_all_rows(monkeypatch)
    site.database.sweep()


@pytest.mark.parametrize("record", ("pending", "of another database"))
def test_a_further_column_does_not_pass_on_a_doubtful_record(site: Site, record: str) -> None:
    site.database.sweep()
    Folders.metadata.create_all(site.engine)
    site.begin(Folder(name="first")).commit()
    owner = uuid4()
    execute(site, f"INSERT INTO folders VALUES ('{owner.hex}', 'old')")
    if record == "pending":
        site.names.claims.claim("sign-up", "us", "stranger", names=["page:old"])
        site.database.sweep()
        site.names.claims.settle("us", rolled_back=["sign-up"])
    else:
        site.names.databases.register_many(["page:old"], str(owner), database="us")
    assert_fails(site, "page:old")


def test_without_the_feed_a_further_column_is_checked_and_the_others_are_healed(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.database.sweep()
    with lost(str(site.engine.url), "pages"):
        rename(site, "new", None)
    Folders.metadata.create_all(site.engine)
    add_old(site, "old", table="folders")
    site.begin(Folder(name="first")).commit()
    drop_the_feed(site, monkeypatch)
    assert_fails(site, "page:old")
    assert site.held() == ["page:first", "page:new"]


@pytest.mark.parametrize(
    ("text", "result"),
    (
        ("passed", Passed(None)),
        ("passed 0", Passed(0)),
        ("passed 12", Passed(12)),
        ("lacks an owner", Lacks("an owner")),
        ("undecided", Undecided()),
    ),
)
def test_results_keep_their_stored_texts(text: str, result: Result) -> None:
    assert (result_from(text), text_of(result)) == (result, text)
    assert result_from(f"un{text}") is None


def test_a_successor_heals_all_rows_that_had_passed(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.database.sweep()
    with lost(str(site.engine.url), "pages"):
        rename(site, "new", None)
    admit_as_successor(site.names)
    drop_the_feed(site, monkeypatch)
    site.database.sweep()
    assert site.held() == ["page:new"]


def test_sweeps_check_again_while_the_name_of_an_old_row_is_undecided(site: Site) -> None:
    add_old(site, "old")
    site.names.claims.claim("sign-up", "us", "stranger", names=["page:old"])
    site.database.sweep()
    site.names.claims.settle("us", rolled_back=["sign-up"])
    assert_fails(site, "page:old")


def test_healing_without_the_feed_waits_for_a_pending_name(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.database.sweep()
    with lost(str(site.engine.url), "pages"):
        rename(site, "new", None)
    site.names.claims.claim("sign-up", "us", "stranger", names=["page:new"])
    drop_the_feed(site, monkeypatch)
    for _ in range(3):
        site.database.sweep()
    site.names.claims.settle("us", rolled_back=["sign-up"])
    site.database.sweep()
    assert site.held() == ["page:new"]


def test_a_row_that_gives_its_name_up_during_the_sweep_does_not_fail_it(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_old(site, "old")
    assert_fails(site, "page:old")
    adopt = type(site.names.databases).adopt

    def after_deletion(*arguments, **options):
        execute(site, "DELETE FROM pages WHERE name = 'old'")
        return adopt(*arguments, **options)

    monkeypatch.setattr(type(site.names.databases), "adopt", after_deletion)
    site.database.sweep()


def test_a_taken_name_neither_fails_sweeps_nor_makes_them_read_again(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    execute(site, "DELETE FROM pages")
    add_old(site, "new", "theirs")  # a wrong owner, and a name of another database
    site.names.databases.register_many(["page:theirs"], "stranger", database="us")
    site.database.sweep()
    forbid_reading_all_rows(monkeypatch)
    site.database.sweep()


def test_the_registry_learns_once_of_a_namespace_whose_model_is_not_imported(site: Site) -> None:
    def namespaces_after_sweep() -> list[str]:
        site.database.sweep()
        return [each.name for each in site.names.databases.get("eu").namespaces]

    note = f"INSERT INTO {SOURCES} VALUES ('x', 'team', 'main', 'squads', 'name')"
    execute(site, "CREATE TABLE squads (name text)", note)
    assert namespaces_after_sweep() == ["page", "team"]
    site.names.databases.report("eu", identity_of(site.names), forgets=["team"])
    assert namespaces_after_sweep() == ["page"]
