"""The steps of a site with SQLAlchemy."""

import os
from uuid import UUID

from sqlalchemy import String, create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from namestore import NameStore
from namestore.contrib.sqlalchemy import attach, unique_name

engine = create_engine("sqlite:///eu.db")
database = attach(engine, NameStore(timeout=60), database="eu")


class Base(DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id: Mapped[UUID] = mapped_column(primary_key=True)
    name: Mapped[str] = unique_name("user", String(30))


def migrate() -> None:
    Base.metadata.create_all(engine)


def sign_up() -> None:
    with Session(engine) as session, session.begin():
        session.add_all([User(id=UUID(int=1), name="ann"), User(id=UUID(int=2), name="bob")])


def crash() -> None:
    session = Session(engine)
    session.add(User(id=UUID(int=3), name="carl"))
    session.flush()
    session.connection().connection.commit()  # the session does not know, so it settles nothing
    other = Session(engine)
    other.add(User(id=UUID(int=4), name="dora"))
    other.flush()
    os._exit(0)


def sweep() -> None:
    database.sweep()


def change() -> None:
    with Session(engine) as session, session.begin():
        session.get_one(User, UUID(int=1)).name = "anna"
        session.delete(session.get_one(User, UUID(int=2)))
