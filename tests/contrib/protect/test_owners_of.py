"""`owners_of` spells the owners of protected columns as the triggers do, without any field."""

import asyncio
from collections.abc import Callable

import pytest
import sqlalchemy as sa
from django.apps.registry import Apps
from django.db import connections, models
from sqlalchemy import orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from namestore import NameStore
from namestore.contrib import django as for_django
from namestore.contrib import sqlalchemy as for_sqlalchemy
from tests.contrib.claims import django_site
from tests.support.protected import Site

pytestmark = [pytest.mark.slow, pytest.mark.full]

# No model has the column `uid`. A tenant's schema has another table with the same name.
TABLES = """
    CREATE TABLE users (id int PRIMARY KEY, name text);
    CREATE TABLE posts (
        id int PRIMARY KEY, author_id int REFERENCES users ON DELETE CASCADE, name text,
        uid uuid NOT NULL UNIQUE DEFAULT gen_random_uuid());
    CREATE TABLE codes (
        id char(5) PRIMARY KEY, user_id int REFERENCES users ON DELETE CASCADE, name text,
        alias text);
    CREATE SCHEMA tenant;
    GRANT USAGE ON SCHEMA tenant TO PUBLIC;
    CREATE TABLE tenant.users (id int PRIMARY KEY, name text)"""
ROWS = """
    INSERT INTO users VALUES (17, 'marta'), (18, 'bobby');
    INSERT INTO tenant.users VALUES (17, 'carol');
    INSERT INTO posts VALUES (1, 17, 'divorce'), (2, 18, 'gardens');
    INSERT INTO codes VALUES ('abc', 17, 'secret', 'mk')"""


def with_django(site: Site, on_delete: object) -> list[str]:
    class Base(models.Model):
        class Meta:
            abstract, apps, app_label = True, Apps(["tests.contrib.protect"]), "protect"

    class User(Base):
        class Meta(Base.Meta):
            db_table = "users"

    class Post(Base):
        author = models.ForeignKey(User, on_delete)

        class Meta(Base.Meta):
            db_table = '"public"."posts"'

    class Code(Base):
        id = models.CharField(primary_key=True, max_length=5)
        user = models.ForeignKey(User, on_delete)

        class Meta(Base.Meta):
            db_table = "codes"

    django_site.connect("default", site.url_of(site.app_role))
    connections["default"].settings_dict["OPTIONS"] = {"password": "secret"}
    try:
        return for_django.owners_of(User.objects.get(id=17))
    finally:
        connections.close_all()


class Base(orm.DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id = orm.mapped_column(sa.Integer, primary_key=True)


for _name, _type, _key in (("posts", sa.Integer, "author_id"), ("codes", sa.CHAR(5), "user_id")):
    sa.Table(
        _name,
        Base.metadata,
        sa.Column("id", _type, primary_key=True),
        sa.Column(_key, sa.ForeignKey("users.id", ondelete="CASCADE")),
    )


async def with_sqlalchemy(site: Site, driver: str, schema: str | None = None) -> list[str]:
    """The engine is not attached."""
    url = site.url_of(site.app_role).replace("postgresql", f"postgresql+{driver}", 1)
    options = {"schema_translate_map": {None: schema}} if schema else {}
    engine = create_async_engine(url, poolclass=sa.NullPool, execution_options=options)
    async with AsyncSession(engine) as session:
        return await session.run_sync(for_sqlalchemy.owners_of, await session.get_one(User, 17))


def test_both_frameworks_return_the_owners_that_the_registry_has(
    new_site: Callable[..., Site], names: NameStore
) -> None:
    site = new_site()
    site.run(TABLES)
    site.start_agents("--timeout", "60")
    site.protect("public.users.name")
    site.protect("tenant.users.name", "--namespace", "tenant", "--owner-prefix", "tenant.")
    scope = "--scope-column", "author_id", "--scope-prefix", "author.", "--despite-owners"
    site.protect("posts.name", "--owner-column", "uid", *scope)
    site.protect("codes.name")
    owner = "--owner-column", "user_id", "--despite-owners"
    site.protect("codes.alias", "--namespace", "alias", *owner)
    site.run(ROWS)
    hers = "users:marta", "posts:author.17/divorce", "codes:secret", "alias:mk"
    wanted = [record.owner for record in names.lookup_many(hers)] + ["author.17"]
    assert wanted[0] == f"{site.name}.users.17"

    for first, *others in (
        with_django(site, models.CASCADE),
        with_django(site, getattr(models, "DB_CASCADE", models.CASCADE)),
        asyncio.run(with_sqlalchemy(site, "psycopg")),
        asyncio.run(with_sqlalchemy(site, "asyncpg", "public")),
    ):
        assert (first, sorted(others)) == (wanted[0], sorted(wanted[1:]))
