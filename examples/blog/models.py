"""The tables of one instance. Their unique indexes hold only within this database."""

from uuid import UUID, uuid4

from sqlalchemy import ForeignKey, String
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship

from namestore.contrib.sqlalchemy import unique_name, unique_slug


class Base(DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"

    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    username: Mapped[str] = unique_name("user", String(30))
    posts: Mapped[list[Post]] = relationship(cascade="all, delete")


class Post(Base):
    __tablename__ = "posts"

    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    slug: Mapped[str] = unique_slug("post", String(50), populate_from="title")
    title: Mapped[str]
    body: Mapped[str]
    author_id: Mapped[UUID | None] = mapped_column(ForeignKey(User.id))
