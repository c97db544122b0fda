"""`owners_of` lists the owners of exactly the rows that a deletion takes, the person first."""

import asyncio
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship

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
