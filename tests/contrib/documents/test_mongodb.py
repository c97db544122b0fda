"""What only MongoDB has: sign-ups in transactions, and documents that a TTL index deletes."""

from collections.abc import Callable
from typing import Any

import pytest

from namestore import PRESETS, Refusal, errors
from namestore.contrib._claims import Swept
from namestore.contrib.documents import DocumentBusy, DocumentExists, DocumentsSkipped
from namestore.testing import MemoryStore
from tests.contrib.documents.test_names import Site
from tests.support.mongodb import ReplicaSet

pytestmark = [pytest.mark.full, pytest.mark.slow]

ALICE = {"username": "alice"}


@pytest.fixture
def site(mongodb: ReplicaSet, namestore: MemoryStore) -> Site:
    return Site(namestore, mongodb.new_collection)


def test_a_sign_up_writes_once_and_keeps_the_indexes_and_the_validator(site: Site) -> None:
    database = site.raw.database
    site.raw.create_index("username", unique=True)
    database.command("collMod", site.raw.name, validator={"username": {"$exists": True}})
    indexes = site.raw.index_information()
    site.users.protect()
    with site.raw.watch() as changes:
        site.users.create(ALICE)
        site.users.create({"username": "bob"})
        assert [next(changes)["fullDocument"]["username"] for _ in range(2)] == ["alice", "bob"]
    assert site.raw.index_information() == indexes
    assert database.namestore_locks.count_documents({}) == 0


def test_a_capped_collection_is_refused_at_the_start(site: Site) -> None:
    site.raw.database.command("convertToCapped", site.raw.name, size=4096)
    for call in (lambda: site.open().protect(), lambda: site.open().create(ALICE)):
        with pytest.raises(errors.ConfigError, match="capped"):
            call()


@pytest.mark.parametrize(
    "query",
    (
        {"deleted": False},
        {"username": {"$gt": "m"}},
        {"$and": [{"username": {"$exists": True}}, {"verified": {"$exists": True}}]},
    ),
)
def test_an_index_that_lets_documents_share_a_name_is_refused(site: Site, query: Any) -> None:
    site.raw.create_index("username", unique=True, partialFilterExpression=query)
    users = site.open()
    for call in (users.protect, lambda: users.create(ALICE)):
        with pytest.raises(errors.ConfigError, match="index on username applies only"):
            call()
    site.raw.drop_indexes()
    has_name = {"username": {"$type": "string", "$gt": ""}}
    site.raw.create_index("username", unique=True, partialFilterExpression=has_name)
    site.raw.create_index("email", partialFilterExpression=query)
    site.raw.create_index("phone", unique=True, partialFilterExpression=query)
    users.create(ALICE)


def test_an_open_sign_up_keeps_its_names_and_its_key(site: Site) -> None:
    other = site.open()

    async def late(call: Callable[[], Any]) -> None:
        assert other.sweep(grace=0) == Swept(committed=0, rolled_back=0, open=1)
        with pytest.raises(errors.NameRefused):
            other.create(ALICE)
        with pytest.raises(DocumentBusy):
            other.create({"_id": "1", **ALICE})
        await call()

    with site.around("commit", late):
        site.users.create({"_id": "1", **ALICE})
    with pytest.raises(DocumentExists):
        other.create({"_id": "1", **ALICE})
    site.assert_has(alice="1")


def test_a_failed_commit_does_not_take_another_document_for_its_own(site: Site) -> None:
    async def lose_the_key(commit: Any) -> None:
        if site.documents():  # the second commit is that of the test for a lock
            return await commit()
        (transaction,) = commit.args
        transaction.abort_transaction()
        site.open().create({"_id": "1", "username": "bob"})
        raise ConnectionError("no answer")

    with site.around("commit", lose_the_key), pytest.raises(ConnectionError):
        site.users.create({"_id": "1", **ALICE})
    site.assert_has(bob="1")


def test_a_sweep_finds_a_sign_up_that_commits_just_before_it_takes_the_lock(site: Site) -> None:
    sweeper, swept = Site(site.names, lambda: site.raw), []

    async def during_a_sweep(commit: Callable[[], Any]) -> None:
        async def after_the_commit(call: Callable[[], Any]) -> bool:
            await commit()
            return await call()

        with sweeper.around("is_locked", after_the_commit):
            swept.append(sweeper.users.sweep())

    with site.around("commit", during_a_sweep):
        site.users.create({"_id": "1", **ALICE})
    assert swept == [Swept(committed=1, rolled_back=0, open=0)]


def test_a_sweep_that_cannot_commit_its_lock_frees_no_name(site: Site) -> None:
    """A former primary grants the lock although the sign-up is open on its successor."""

    async def fail(_: Callable[[], Any]) -> None:
        raise TimeoutError("no majority")

    with site.dying("commit", after=False):
        site.users.create({"_id": "1", **ALICE})
    assert not site.raw.find_one()
    with site.around("commit", fail), pytest.raises(DocumentsSkipped, match="no majority"):
        site.users.sweep(grace=0)
    assert site.users.sweep(grace=0) == Swept(committed=0, rolled_back=1, open=0)


def expire(site: Site) -> None:
    """Deletes the document "1" as its TTL index would, but without the wait of a minute."""
    site.raw.create_index("unverified_since", expireAfterSeconds=3600)
    site.raw.delete_one({"_id": "1"})


def test_a_writer_frees_the_names_of_an_expired_document(site: Site) -> None:
    site.names.put_namespace("email", PRESETS["email"])
    site.users.create({"_id": "1", "email": "a@example.org", **ALICE})
    expire(site)
    site.users.create({"_id": "2", "email": "A@example.org"})
    site.users.set("2", **ALICE)
    assert site.held() == {"user:alice": "2", "email:a@example.org": "2"}


def test_the_name_of_an_expired_document_gets_the_hold_back_of_its_policy(site: Site) -> None:
    site.names.put_namespace("user", PRESETS["username"])
    site.users.create({"_id": "1", **ALICE})
    expire(site)
    with pytest.raises(errors.NameRefused) as raised:
        site.users.create(ALICE)
    assert raised.value.refusal is Refusal.HELD_BACK


@pytest.mark.parametrize(
    "doubt", ("no index", "exists", "shared", "moving", "another label", "replaced")
)
def test_a_name_stays_taken_unless_its_document_has_surely_expired(site: Site, doubt: str) -> None:
    holder = site.other().open(database="us") if doubt == "another label" else site.users
    holder.create({"_id": "1", **ALICE})
    if doubt == "shared":
        site.insert(_id="2", **ALICE)
        site.users.reconcile(fix=True)
        assert site.names.lookup("user:alice").shared_with
    if doubt == "moving":
        site.names.databases.update(
            "user:alice", "1", database="eu", moving_from="us", identity=site.users.identity()
        )
    if doubt == "replaced":
        site.raw.drop()
    expire(site)
    if doubt == "no index":
        site.raw.drop_indexes()
    if doubt == "exists":
        site.insert(_id="1", **ALICE)
    before = site.names.lookup("user:alice")
    with pytest.raises(errors.NameRefused):
        site.users.create(ALICE)
    assert site.held() == {"user:alice": "1"}
    assert site.names.lookup("user:alice") == before


def test_a_record_that_changes_during_the_search_for_its_document_is_kept(site: Site) -> None:
    site.users.create({"_id": "1", **ALICE})
    expire(site)

    async def after_a_repair(call: Callable[[], Any]) -> str:
        site.insert(_id="1", **ALICE)
        site.names.update("user:alice", "1", payload=b"restored")
        return await call()

    with site.around("origin", after_a_repair), pytest.raises(errors.NameRefused):
        site.users.create(ALICE)
    site.assert_has(alice="1")


def test_a_name_that_becomes_pending_is_not_released(site: Site, monkeypatch: Any) -> None:
    site.users.create({"_id": "1", **ALICE})
    expire(site)

    async def after_a_claim(call: Callable[[], Any]) -> bool:
        site.names.claims.claim(
            "open", "eu", "1", old_name="user:alice", identity=site.users.identity()
        )
        return await call()

    released = []
    monkeypatch.setattr(
        type(site.names.databases), "release", lambda _calls, name, *_, **__: released.append(name)
    )
    with site.around("expires_documents", after_a_claim), pytest.raises(errors.NameRefused):
        site.users.create(ALICE)
    assert not released
