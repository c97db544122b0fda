"""SQLModel takes a `Column`, and ignores a `mapped_column`."""

from typing import Annotated
from uuid import UUID, uuid4

import pytest
import sqlalchemy as sa
from sqlmodel import Field, Session, SQLModel

from namestore.contrib.sqlalchemy import attach, unique_name, unique_slug
from namestore.errors import ConfigError, NameRefused


class User(SQLModel, table=True):
    id: UUID = Field(default_factory=uuid4, primary_key=True)
    username: str = Field(sa_column=unique_name("user", sa.String(30), nullable=False).column)
    slug: str | None = Field(
        None, sa_column=unique_slug("page", sa.String(30), populate_from="username").column
    )


def run(held, names, url):
    engine = sa.create_engine(url)
    attach(engine, names, database="eu")
    SQLModel.metadata.create_all(engine)
    names.register("user:taken")
    with Session(engine) as session:
        session.add(user := User(username="Ann"))
        session.commit()
        user.sqlmodel_update({"username": "anna"})
        session.commit()
        session.add(User(username="taken"))
        with pytest.raises(NameRefused):
            session.commit()
    assert held() == ["page:ann", "user:anna", "user:taken"]

    for table, annotation, value in (
        ("a", str, Field(sa_column=unique_name("user"))),
        ("b", str, unique_name("user")),
        ("c", Annotated[str, unique_name("user")], ""),
        ("d", Annotated[str, unique_name("user").column], ""),
        ("e", Annotated[str, unique_name("user")] | None, None),
        ("f", Annotated[str, Field(sa_column=unique_name("user").column)] | None, None),
    ):
        with pytest.raises(ConfigError, match=r"\)\.column"):

            class Wrong(SQLModel, table=True):
                __tablename__ = table
                id: UUID = Field(primary_key=True)
                username: annotation = value
