"""Conditions, options and names that change their column in SQLAlchemy, on each database."""

import asyncio
from datetime import datetime
from enum import Enum
from typing import Any
from uuid import UUID, uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from namestore import PRESETS, Refusal
from namestore.contrib.sqlalchemy import (
    AttachedEngine,
    attach,
    name_options,
    unique_name,
    unique_slug,
)
from namestore.errors import ConfigError, InvalidRequest, NameRefused
from namestore.policy import policy_from
from namestore.testing import MemoryStore
from tests.contrib.claims.sqlalchemy_fixtures import attached_fixtures
from tests.support.late_settles import late_settles

pytestmark = pytest.mark.full


class Base(DeclarativeBase):
    pass


class State(Enum):
    DRAFT = 1
    PUBLIC = 2


def is_named(row: Any) -> Any:
    return row.is_active & row.left.is_(None) & (row.username != "admin")


class Person(Base):
    __tablename__ = "people"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    username: Mapped[str] = unique_name("user", sa.String(60), condition=is_named)
    alias: Mapped[str | None] = unique_name("user", sa.String(60))
    is_active: Mapped[bool] = mapped_column("active", default=True)
    left: Mapped[datetime | None]
    drafts: Mapped[list[Draft]] = orm.relationship(cascade="all, delete-orphan")


class Draft(Base):
    __tablename__ = "drafts"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    author_id: Mapped[UUID | None] = mapped_column(sa.ForeignKey(Person.id))
    title: Mapped[str] = mapped_column(sa.Text)
    state: Mapped[State] = mapped_column(default=State.DRAFT)
    slug: Mapped[str] = unique_slug(
        "post",
        sa.String(50),
        populate_from="title",
        slugify=lambda title: title.lower().replace("ü", "ue"),
        condition=lambda r: r.state == State.PUBLIC,
    )


@pytest.fixture
def names(namestore: MemoryStore) -> MemoryStore:
    namestore.put_namespace("user", policy_from({"preset": "username", "names_per_owner_max": 2}))
    namestore.put_namespace("post", PRESETS["slug"])
    return namestore


sql_engine, database, session = attached_fixtures(Base.metadata)


def held(names: MemoryStore) -> list[str]:
    return [each.display_name + "?" * each.pending for each in names.list()]


def save(session: Session, row: Any, **values: Any) -> Any:
    for key, value in values.items():
        setattr(row, key, value)
    session.add(row)
    session.commit()
    return row


def refusal(session: Session, row: Any, **values: Any) -> Refusal:
    with pytest.raises(NameRefused) as caught:
        save(session, row, **values)
    session.rollback()
    return caught.value.refusal


def test_a_row_has_its_name_only_inside_the_condition(session: Session, names: MemoryStore) -> None:
    save(session, Person(username="admin"))
    save(session, Person(username="<jane>", is_active=False))
    jane = save(session, Person(username="jane"))
    assert held(names) == ["user:jane"]

    save(session, jane, username=f"deleted_{jane.id}", is_active=False)
    assert (held(names), names.check("user:jane").refusal) == ([], Refusal.HELD_BACK)
    assert names.resolve("user:jane").redirect is None
    save(session, jane, username="janet")
    assert held(names) == []
    save(session, jane, is_active=True)
    assert held(names) == ["user:janet"]

    save(session, jane, left=sa.func.now())
    assert names.register("user:janet", "another", override=True)
    assert refusal(session, jane, left=None) is Refusal.TAKEN
    session.delete(jane)
    session.commit()
    assert names.lookup("user:janet").owner == "another"


def test_a_slug_is_generated_when_its_row_enters(session: Session, names: MemoryStore) -> None:
    first, second = (save(session, Draft(title="Hello")) for _ in range(2))
    assert (first.slug, held(names)) == ("", [])
    for each in (second, first):
        save(session, each, state=State.PUBLIC)
    assert (first.slug, held(names)) == ("hello-2", ["post:hello", "post:hello-2"])


def test_a_slug_comes_from_the_function_of_its_column_and_is_no_route(session: Session) -> None:
    drafts = [
        save(session, Draft(title=each, state=State.PUBLIC)) for each in ("Für", "FÜR", "New")
    ]
    assert [each.slug for each in drafts] == ["fuer", "fuer-2", "new-2"]


@pytest.mark.mysql_too
def test_the_columns_of_a_condition_are_guarded(session: Session, names: MemoryStore) -> None:
    def deactivate(_mapper: Any, _connection: Any, target: Person) -> None:
        target.is_active = False

    jane = save(session, Person(username="jane"))
    with pytest.raises(InvalidRequest):
        session.execute(sa.update(Person).values(is_active=False))
    with pytest.raises(InvalidRequest):
        save(session, jane, is_active=~Person.is_active)
    session.rollback()
    sa.event.listen(Person, "before_update", deactivate, once=True)
    with pytest.raises(InvalidRequest, match="a listener changed is_active"):
        save(session, jane, alias="janet")
    session.rollback()
    assert held(names) == ["user:jane"]


@pytest.mark.mysql_too
def test_look_ups_reconciling_and_the_index_follow_the_condition(
    session: Session, database: AttachedEngine, database_url: str
) -> None:
    save(session, Person(username="jane", is_active=False))
    jane = save(session, Person(username="jane"))
    for rows in (Person, sa.select(orm.aliased(Person))):
        assert database.get_by_name(session, rows, "jane", field="username") is jane
    assert not database.reconcile(Base.metadata)["user"].differences
    session.close()
    if database_url.startswith(("sqlite", "postgresql")):
        plain = sa.create_engine(database_url, poolclass=sa.NullPool)
        with pytest.raises(sa.exc.IntegrityError), plain.begin() as connection:
            connection.execute(sa.insert(Person).values(username="jane"))


@pytest.mark.parametrize(("username", "alias"), (("bob", None), ("Bob", "alice")))
def test_a_name_moves_between_the_columns_of_a_row(
    session: Session, names: MemoryStore, username: str, alias: str | None
) -> None:
    row = save(session, Person(username="alice", alias="bob"))
    assert refusal(session, row, username="bob") is Refusal.TAKEN
    save(session, row, username=username, alias=alias)
    assert set(held(names)) == {f"user:{each}" for each in (username, alias) if each}


def test_options_apply_to_the_flushes_in_their_block(session: Session, names: MemoryStore) -> None:
    jane = save(session, Person(username="jane"))
    with name_options(redirect=False):
        jane.username = "janet"
    with pytest.raises(InvalidRequest, match="flush or commit inside the block"):
        session.flush()
    session.rollback()
    with name_options(redirect=False, override=True):
        jane.username = "root"
        session.flush()
    session.commit()
    assert (held(names), names.resolve("user:jane").redirect) == (["user:root"], None)
    save(session, jane, is_active=False)
    assert held(names) == []


@pytest.mark.parametrize("how", ("delete", "deactivate", "orphan"))
def test_a_name_that_is_given_up_in_a_block_never_loses_its_options(
    session: Session, names: MemoryStore, how: str
) -> None:
    jane = save(session, Person(username="jane", drafts=[Draft(title="Hi", state=State.PUBLIC)]))
    give_up = {
        "delete": lambda: session.delete(jane),
        "deactivate": lambda: setattr(jane, "is_active", False),
        "orphan": lambda: jane.drafts.clear(),  # a rollback replaces the list
    }[how]
    with name_options(skip_hold_back=True):
        give_up()
    with pytest.raises(InvalidRequest, match="flush or commit inside the block"):
        session.flush()
    session.rollback()
    with name_options(skip_hold_back=True):
        give_up()
        session.flush()
    session.commit()
    assert names.check("post:hi" if how == "orphan" else "user:jane")
    session.delete(save(session, Person(username="bob")))
    session.commit()
    assert names.check("user:bob").refusal is Refusal.HELD_BACK


def test_a_merge_takes_one_transaction(session: Session, names: MemoryStore) -> None:
    duplicate, survivor = (save(session, Person(username=each)) for each in ("carol", "carol2"))
    session.delete(duplicate)
    session.flush()
    with name_options(override=True):
        save(session, survivor, username="carol")
    assert held(names) == ["user:carol"]
    assert names.resolve("user:carol2").redirect.owner == str(survivor.id)


def test_options_and_resets_work_with_asyncio(names: MemoryStore, tmp_path: Any) -> None:
    async def main() -> None:
        engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/a.db", poolclass=sa.NullPool)
        database = attach(engine, names.aio, database="eu")
        async with engine.begin() as connection:
            await connection.run_sync(Base.metadata.create_all)
        async with AsyncSession(engine) as session:
            with name_options(override=True):
                session.add(Person(username="root"))
                await session.commit()
            await session.execute(sa.text("DELETE FROM people"))
            await session.commit()
        assert await database.reset(confirm=lambda _: False) is None
        assert (await database.reset(confirm=bool)).names == 1

    asyncio.run(main())


@pytest.mark.mysql_too
def test_a_reset_frees_only_the_names_of_its_database(
    session: Session, database: AttachedEngine, names: MemoryStore
) -> None:
    save(session, Person(username="gone"))
    names.register("user:imported", "someone")
    session.execute(sa.text("DELETE FROM people WHERE username = 'gone'"))
    session.commit()
    assert database.reset(confirm=lambda _: False) is None
    assert database.reset(confirm=lambda found: found.examples == ("user:gone",)).names == 1
    assert held(names) == ["user:imported"]
    save(session, Person(username="gone"))


@pytest.mark.parametrize(
    ("condition", "advice"),
    (
        (lambda row: row.state.in_(["a", "b"]) & (sa.func.lower(row.name) != "root"), None),
        (sa.true(), "must be a function"),
        (lambda row: row.state is None, "must return an SQL expression"),
        (lambda _: sa.true(), "must depend on a column"),
        (lambda row: row.state == Person.__table__.c.alias, "in another table"),
        (lambda row: row.state.in_(sa.select(Person.alias)), "may depend on other tables"),
        (lambda row: row.state == sa.literal_column("current_user"), "may depend on other tables"),
        (lambda row: row.left > sa.func.now(), "on the time"),
        (lambda row: row.left > datetime.fromisoformat("2030-01-01"), "on the time"),
        (lambda row: row.changed.is_(None), "remove server_default and onupdate"),
        (lambda row: row.rank > 1, "also give it a default"),
        (lambda row: row.friend.is_(None), "remove ON DELETE SET NULL"),
    ),
)
def test_a_condition_that_could_change_without_a_flush_is_refused(
    condition: Any, advice: str | None
) -> None:
    def define() -> None:
        class Own(DeclarativeBase):
            pass

        class Shop(Own):
            __tablename__ = "conditional_shops"
            id = mapped_column(sa.Uuid, primary_key=True)
            name = unique_name("shop", sa.String(9), condition=condition)
            state = mapped_column(sa.Text)
            left = mapped_column(sa.DateTime)
            changed = mapped_column(sa.DateTime, onupdate=sa.func.now())
            rank = mapped_column(sa.Integer, server_default="1")
            friend = mapped_column(sa.ForeignKey("conditional_shops.id", ondelete="SET NULL"))

    if advice is None:
        define()
    else:
        with pytest.raises(ConfigError, match=advice):
            define()


def test_a_sign_up_waits_for_one_call_and_a_deletion_before_its_settle_frees_the_names(
    session: Session, names: MemoryStore
) -> None:
    with late_settles(names) as late:
        session.add(person := Person(username="alice", alias="ally"))
        session.commit()
        assert late.waited_for() == ["Claim"]
        session.add(Person(username="ally", alias="Alice"))
        with pytest.raises(NameRefused) as caught:
            session.commit()
        assert {each.field for each in (caught.value, *caught.value.others)} == {
            "username",
            "alias",
        }
        session.rollback()
        late.waited_for()
        session.delete(person)
        session.commit()
        assert late.waited_for().count("Claim") == 1
        assert not list(names.list())
