"""A protected table beside a table with a field, in one database and one namespace."""

from __future__ import annotations

from uuid import uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from namestore import NameStore
from namestore.contrib.sqlalchemy import attach, unique_name
from namestore.errors import ConfigError
from tests.support.protected import Site, held, table_name

pytestmark = [pytest.mark.slow, pytest.mark.full]


def test_neither_side_releases_the_names_of_the_other(names: NameStore, eu: Site) -> None:
    teams, plain = table_name(), table_name()

    class Base(orm.DeclarativeBase):
        pass

    class Team(Base):
        __tablename__ = teams
        id = orm.mapped_column(sa.Uuid, primary_key=True, default=uuid4)
        name = unique_name(teams, sa.String(30))

    url = eu.url_of(eu.app_role).replace("postgresql", "postgresql+psycopg", 1)
    engine = sa.create_engine(url, poolclass=sa.NullPool)
    database = attach(engine, names, database=eu.name)
    Base.metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        session.add(Team(name="team"))
    eu.run(f"CREATE TABLE {plain} (id uuid DEFAULT gen_random_uuid(), name text)")
    eu.run(f"INSERT INTO {plain} (name) VALUES ('plain')")
    ran = eu.try_protect(f"{plain}.name", "--namespace", teams, "--release")
    assert (ran.code, f"public.{teams}.name" in ran.text) == (2, True)
    with pytest.raises(ConfigError, match=f"protected column public.{plain}.name"):
        database.reconcile(Base.metadata, fix=True, release=True)
    assert held(names, teams).keys() == {"team", "plain"}
