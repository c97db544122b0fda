"""`protect` converts the bare hashes of format 1, and a dump arrives whatever its secret is."""

from itertools import count
from typing import Any

import pytest
from pymongo.collection import Collection
from pymongo.database import Database

from namestore.contrib.documents import DocumentsSkipped
from namestore.contrib.documents._copies import COPY, copy_of
from namestore.contrib.documents._stamps import Stamps
from namestore.contrib.mongodb import MongoStore
from tests.contrib.documents.stores import assert_confirms_nothing
from tests.contrib.documents.test_golden import (
    FORMAT,
    RAW,
    Application,
    Released,
    account,
    take_over,
)
from tests.contrib.documents.test_names import Died

pytestmark = [pytest.mark.full, pytest.mark.slow]

each_language = pytest.mark.parametrize("language", ("python", "javascript"))


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("namestore.contrib.documents._stamps.GRACE_SECONDS", 0)


def assert_is_converted(site: Application, *more: str) -> None:
    values = [site.raw.distinct(path) for path in ("username", "local.email", "page", "tenant")]
    assert_confirms_nothing(site.raw, "py/1", *more, *(each for some in values for each in some))


@each_language
def test_protect_converts_all_fields_of_a_collection(released: Released, language: str) -> None:
    with released(1) as site:
        site.run(language, "protect")
        assert_is_converted(site)
        take_over(site, language)


@pytest.mark.parametrize("language", ("python", "javascript", "mongoose"))
def test_writes_after_a_conversion_confirm_no_guess(released: Released, language: str) -> None:
    with released(1) as site:
        site.users.sweep(grace=0)  # this process has seen format 1
        site.run("python", "protect")
        site.run(language, "rename")
        site.run(language, "create")
        assert_is_converted(site)


def test_a_conversion_can_die_after_any_of_its_writes(
    released: Released, monkeypatch: pytest.MonkeyPatch
) -> None:
    def dying_after(real: Any, writes: Any, last: int) -> Any:
        def call(self: object, first: object, *more: object, **options: object) -> object:
            result = real(self, first, *more, **options)
            if not isinstance(first, str) and next(writes) == last:  # a string names a question
                raise Died
            return result

        return call

    for last in range(5):  # copies, two validators, and copies before and after the pause
        with released(1) as site:
            with monkeypatch.context() as patch, pytest.raises(Died):  # noqa: PT012
                writes = count()
                for kind, method in ((Collection, "update_many"), (Database, "command")):
                    patch.setattr(kind, method, dying_after(getattr(kind, method), writes, last))
                site.users.protect()
            site.users.create(account("late", "late"))
            # Until the second validator, another shard may still refuse a keyed hash.
            is_keyed = isinstance(site.raw.find_one("late")[COPY]["username"], list)
            assert is_keyed == (last >= 2)
            site.assert_is_protected()
            site.users.protect()
            assert_is_converted(site)
            site.assert_is_protected()


def test_a_call_that_began_before_a_conversion_leaves_no_bare_hash(
    released: Released, monkeypatch: pytest.MonkeyPatch
) -> None:
    with released(1) as site:
        update = site.store.update

        async def update_in_the_pause(*arguments: Any) -> bool:
            monkeypatch.setattr(Stamps, "_pause", lambda *_: update(*arguments))
            site.open(MongoStore(site.raw)).protect()
            return True

        monkeypatch.setattr(site.store, "update", update_in_the_pause)
        site.users.set(b"\0\xff", username="slow")
        assert site.raw.count_documents({"username": "slow"}) == 1
        assert_is_converted(site)


@each_language
def test_protect_removes_the_bare_hashes_of_an_old_process_and_of_former_fields(
    released: Released, language: str
) -> None:
    with released(FORMAT) as site:
        old_write = {"username": "old", f"{COPY}.username": copy_of("old", None)}
        site.raw.update_one({"username": "py-kept"}, {"$set": old_write})
        for username, path in (("js-kept", "title"), ("imported", "former.email")):
            leftover = {f"{COPY}.{path}": copy_of("former", None)}
            site.raw.update_one({"username": username}, {"$set": leftover})
        site.run(language, "protect")
        assert_is_converted(site, "former")


def test_a_conversion_reports_the_documents_that_it_cannot_write(released: Released) -> None:
    with released(1) as site:
        site.raw.update_one({"_id": 17}, {"$set": {"country": 0}}, bypass_document_validation=True)
        with pytest.raises(DocumentsSkipped) as raised:
            site.users.protect()
        assert [*raised.value.documents] == ["17"]
        site.raw.update_one({"_id": 17}, {"$set": {"country": "NO"}})
        site.users.protect()
        assert_is_converted(site)


@each_language
@pytest.mark.parametrize(
    ("version", "has_options"),
    ((FORMAT, True), (FORMAT, False), (1, False)),
    ids=("with its validator", "after protect", "format 1 after protect"),
)
def test_a_dump_arrives_whole_and_is_protected_after_one_sweep(
    released: Released, language: str, version: int, has_options: bool
) -> None:
    with released(version) as site:
        options, dump = site.raw.options(), list(site.raw.with_options(RAW).find())
        site.raw.drop()
        site.raw.database.create_collection("users", **options if has_options else {})
        if not has_options:
            site.users.protect()
        site.raw.insert_many(dump)
        site.names.databases.replace("eu", site.users.identity())
        take_over(site, language)
