"""A sweep registers no old rows, and fails until a person has done so."""

# ruff: noqa: S608  # the tests name their own tables

from contextlib import ExitStack
from pathlib import Path
from unittest.mock import Mock
from uuid import uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import DeclarativeBase, mapped_column

from namestore import PRESETS
from namestore.contrib._claims import SOURCES, STATE
from namestore.contrib.sqlalchemy import attach, unique_name
from namestore.contrib.sqlalchemy._reconcile import _named_rows
from namestore.errors import ConfigError, RevisionCompacted
from namestore.testing import MemoryStore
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


def forbid_reading_all_rows(monkeypatch: pytest.MonkeyPatch) -> None:
    def read(connection, field, schema, owners):
        assert owners is not None, "the sweep reads all rows"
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
