"""SQLAlchemy-Utils has types that change a value on its way to the database."""

from uuid import uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy_utils import EmailType, UUIDType

from namestore.contrib.sqlalchemy import attach, unique_name
from namestore.errors import ConfigError


class Base(orm.DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id = orm.mapped_column(UUIDType, primary_key=True, default=uuid4)
    email = unique_name("email", EmailType)


def run(held, names, url):
    engine = sa.create_engine(url)
    attach(engine, names, database="eu")
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        with pytest.raises(ConfigError, match="the database has"), session.begin():
            session.add(User(email="Ann@example.org"))
        with session.begin():
            session.add(User(email="ann@example.org"))
    assert held() == ["email:ann@example.org"]
