"""SQLAlchemy-Continuum copies the columns into a table of versions."""

from uuid import UUID, uuid4

import sqlalchemy as sa
from sqlalchemy import orm
from sqlalchemy_continuum import make_versioned, version_class

from namestore.contrib.sqlalchemy import attach, unique_name

make_versioned(user_cls=None)


class Base(orm.DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    __versioned__ = {}  # noqa: RUF012  # as the package expects it
    id: orm.Mapped[UUID] = orm.mapped_column(primary_key=True, default=uuid4)
    username: orm.Mapped[str] = unique_name("user", sa.String(30))


def run(held, names, url):
    orm.configure_mappers()
    engine = sa.create_engine(url)
    database = attach(engine, names, database="eu")
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session:
        session.add(user := User())
        for user.username in ("ann", "anna"):
            session.commit()
        user.versions[0].revert()
        session.commit()
        assert [each.username for each in user.versions] == ["ann", "anna", "ann"]
        assert database.reconcile(Base.metadata)["user"].rows == 1
        session.execute(sa.delete(version_class(User)))
        session.commit()
        assert held() == ["user:ann"]
        session.delete(user)
        session.commit()
    assert held() == []
