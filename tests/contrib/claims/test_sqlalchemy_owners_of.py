"""`owners_of` lists the owners of exactly the rows that a deletion takes, the person first."""

import asyncio
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, foreign, mapped_column, relationship

from namestore.contrib.sqlalchemy import attach, owners_of, unique_name
from namestore.errors import ConfigError, InvalidRequest
from namestore.testing import MemoryStore
from tests.contrib.claims.sqlalchemy_fixtures import attached_fixtures


class Base(DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    name: Mapped[str] = unique_name("user", sa.String(30))
    posts = relationship("Post", cascade="all, delete-orphan")
    aliases = relationship("Alias", cascade="all", foreign_keys="Alias.author_id")
    folders = relationship("Folder", cascade="all", passive_deletes=True)


class Post(Base):
    __tablename__ = "posts"
    id: Mapped[int] = mapped_column(primary_key=True)
    uid: Mapped[UUID] = mapped_column(default=uuid4, unique=True)
    kind: Mapped[str] = mapped_column(sa.String(10))
    author_id = mapped_column(sa.ForeignKey("users.id"))
    slug: Mapped[str | None] = unique_name("post", sa.String(30), owner_field="uid")
    __mapper_args__ = {"polymorphic_on": kind, "polymorphic_identity": "post"}  # noqa: RUF012


class Poll(Post):
    __tablename__ = "polls"
    id = mapped_column(sa.ForeignKey("posts.id"), primary_key=True)
    poll_uid: Mapped[UUID] = mapped_column(default=uuid4, unique=True)
    code: Mapped[str] = unique_name("poll", sa.String(30), owner_field="poll_uid")
    __mapper_args__ = {"polymorphic_identity": "poll"}  # noqa: RUF012


class Alias(Base):
    """A user owns its name, whoever has written it."""

    __tablename__ = "aliases"
    id: Mapped[int] = mapped_column(primary_key=True)
    author_id = mapped_column(sa.ForeignKey("users.id"))
    user_id = mapped_column(sa.ForeignKey("users.id"))
    name: Mapped[str] = unique_name("alias", sa.String(30), owner_field="user_id")


class Folder(Base):
    """It has no name, but is the scope of some. The database deletes it with its parent."""

    __tablename__ = "folders"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    user_id = mapped_column(sa.ForeignKey("users.id", ondelete="CASCADE"))
    parent_id = mapped_column(sa.ForeignKey("folders.id", ondelete="cascade"))


class File(Base):
    __tablename__ = "files"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    folder_id = mapped_column(sa.ForeignKey("folders.id", ondelete="CASCADE"))
    name: Mapped[str] = unique_name("file", sa.String(30), scope="folder_id", protected=True)


@pytest.fixture
def names(namestore: MemoryStore) -> MemoryStore:
    return namestore


sql_engine, database, session = attached_fixtures(Base.metadata)


def add[T](session: Session, row: T) -> T:
    session.add(row)
    session.commit()
    return row


def texts(*owners: object) -> list[str]:
    return sorted(map(str, owners))


def test_the_person_comes_first_and_other_people_are_left_out(
    session: Session, names: MemoryStore
) -> None:
    bobby = add(session, User(name="bobby", posts=[Post(slug="gardens")]))
    draft, poll = Post(slug=None), Poll(slug="vote", code="v")
    alias = Alias(name="bob", user_id=bobby.id)
    marta = add(session, User(name="marta", posts=[draft, poll], aliases=[alias]))

    first, *others = owners_of(session, marta)
    assert (first, sorted(others)) == (str(marta.id), texts(draft.uid, poll.uid, poll.poll_uid))
    session.delete(marta)
    session.commit()
    assert names.erase(first, *others)
    assert [each.name for each in names.list()] == ["post:gardens", "user:bobby"]


def test_further_rows_come_after_the_first(session: Session) -> None:
    users = [add(session, User(name=name)) for name in ("ann", "bob")]
    for first, second in (users, users[::-1]):
        assert owners_of(session, first, second) == [str(first.id), str(second.id)]


def test_cascades_of_the_database_are_followed_even_in_a_cycle(session: Session) -> None:
    marta = add(session, User(name="marta"))
    top = add(session, Folder(user_id=marta.id))
    below = add(session, Folder(parent_id=top.id))
    top.parent_id = below.id
    file = add(session, File(folder_id=below.id, name="divorce"))
    add(session, File(folder_id=add(session, Folder()).id, name="gardens"))

    first, *others = owners_of(session, marta)
    assert (first, sorted(others)) == (str(marta.id), texts(top.id, below.id, file.id))
    assert owners_of(session, below)[0] == str(below.id), "a scope is the person, too"


@pytest.mark.own_database
def test_the_database_decides_about_a_key_without_ondelete(
    database_url: str, names: MemoryStore
) -> None:
    class Models(DeclarativeBase):
        pass

    class Named:
        id = mapped_column(sa.Integer, primary_key=True)
        uid = mapped_column(sa.String(10), unique=True)

    def child(table: str, *key: Any) -> Any:
        slug = unique_name(table, sa.String(30), owner_field="uid", protected=True)
        columns = {"parent_id": mapped_column(sa.Integer, *key), "slug": slug}
        return type(table, (Named, Models), {"__tablename__": table, **columns})

    tales = child("tales", sa.ForeignKey("authors.id"))
    notes = child("notes", sa.ForeignKey("authors.id"))
    cards = child("cards")
    replies = child("replies", sa.ForeignKey("tales.id"))
    reviews = child("reviews", sa.ForeignKey("authors.id"))
    memos = child("memos", sa.ForeignKey("authors.id"))
    tales.replies = relationship(replies)

    class Author(Models):
        __tablename__ = "authors"
        id = mapped_column(sa.Integer, primary_key=True)

    Author.tales = relationship(tales, cascade="all, delete", passive_deletes=True)
    Author.notes = relationship(notes, passive_deletes="all")
    join = Author.id == foreign(cards.parent_id)
    Author.cards = relationship(cards, primaryjoin=join, passive_deletes=True)
    Author.reviews = relationship(reviews, passive_deletes=True)  # the database detaches them
    Author.memos = relationship(memos)  # the flush detaches them

    keys = {
        "tales": "authors (id) ON DELETE CASCADE",
        "notes": "authors (id) ON DELETE CASCADE",
        "cards": "authors (id) ON DELETE CASCADE",
        "replies": "tales (id) ON DELETE CASCADE",
        "reviews": "authors (id) ON DELETE SET NULL",
        "memos": "authors (id) ON DELETE CASCADE",
    }
    engine = sa.create_engine(database_url, poolclass=sa.NullPool)
    attach(engine, names, database="eu")
    is_sqlite = engine.dialect.name == "sqlite"
    if is_sqlite:
        sa.event.listen(engine, "connect", lambda made, _: made.execute("PRAGMA foreign_keys = 1"))
    with engine.begin() as connection:
        run = connection.exec_driver_sql
        run("CREATE TABLE authors (id int PRIMARY KEY)")
        run("INSERT INTO authors VALUES (1), (2)")
        for table, key in keys.items():
            # SQLite has its key in the column's definition, where MySQL can ignore it.
            reference = "REFERENCES" if is_sqlite else ", FOREIGN KEY (parent_id) REFERENCES"
            columns = "id int PRIMARY KEY, uid varchar(10), slug varchar(30), parent_id int"
            run(f"CREATE TABLE {table} ({columns} {reference} {key})")
            run(f"INSERT INTO {table} VALUES (1, '{table}', 'a', 1), (2, 'other', 'b', 2)")  # noqa: S608

    with Session(engine) as session:
        author = session.get_one(Author, 1)
        listed = owners_of(session, author)
        session.delete(author)
        session.flush()
        first_row = sa.select(sa.func.min(sa.column("id")))
        gone = [each for each in keys if session.scalar(first_row.select_from(sa.table(each))) > 1]
    assert sorted(listed) == sorted(gone) == ["cards", "notes", "replies", "tales"]


def test_a_deleted_row_is_refused(session: Session) -> None:
    marta = add(session, User(name="marta"))
    session.delete(marta)
    with pytest.raises(InvalidRequest, match="before you delete"):
        owners_of(session, marta)


def test_asyncio(names: MemoryStore, tmp_path: Path) -> None:
    engine = create_async_engine(f"sqlite+aiosqlite:///{tmp_path}/db", poolclass=sa.NullPool)
    attach(engine, names.aio, database="eu")
    user_id, post_uid = uuid4(), uuid4()

    async def main() -> list[str]:
        async with engine.begin() as connection:
            await connection.run_sync(Base.metadata.create_all)
        session: Any
        async with AsyncSession(engine) as session:
            session.add(User(id=user_id, name="marta", posts=[Post(uid=post_uid, slug="one")]))
            await session.commit()
            user = await session.get_one(User, user_id)
            with pytest.raises(ConfigError, match="run_sync"):
                owners_of(session, user)
            return await session.run_sync(owners_of, user)

    assert asyncio.run(main()) == [str(user_id), str(post_uid)]
