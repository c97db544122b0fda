"""`from_database` with SQLAlchemy. `test_sqlalchemy_faults.py` interrupts moves."""

from contextlib import ExitStack
from uuid import uuid4

import pytest
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from namestore import testing
from namestore.contrib.sqlalchemy import attach, name_options
from namestore.errors import InvalidRequest
from namestore.testing import MemoryStore
from tests.contrib.claims.databases import Databases
from tests.contrib.claims.pages import Page, Site


def test_a_copy_must_be_flushed_inside_the_block(
    databases: Databases, namestore: MemoryStore, stack: ExitStack
) -> None:
    with Session(Site(databases.new("sqlite"), namestore, stack).engine) as session:
        with name_options(from_database="us"):
            session.add(Page(id=uuid4(), name="home"))
        with pytest.raises(InvalidRequest, match="inside the block"):
            session.commit()


def test_arguments_of_the_wrong_type_are_explained(
    databases: Databases, namestore: MemoryStore, stack: ExitStack
) -> None:
    site = Site(databases.new("sqlite"), namestore, stack)
    with pytest.raises(InvalidRequest, match=r"such as Base\.metadata"):
        site.database.reconcile(Page)
    with pytest.raises(InvalidRequest, match="type int; assign a str"):
        site.begin(Page(id=uuid4(), name=5))


async def test_a_row_moves_between_asyncio_engines(databases: Databases) -> None:
    urls = [databases.new("sqlite").replace("sqlite:", "sqlite+aiosqlite:") for _ in range(2)]
    eu, us = (create_async_engine(url, poolclass=sa.NullPool) for url in urls)
    with testing.registry() as registry:
        names, key = registry.aio, uuid4()
        for label, engine in (("eu", eu), ("us", us)):
            attach(engine, names, database=label)
            async with engine.begin() as connection:
                await connection.run_sync(Page.metadata.create_all)
        async with AsyncSession(eu) as source, AsyncSession(us) as target:
            source.add(original := Page(id=key, name="home"))
            await source.commit()
            with name_options(from_database="eu"):
                target.add(Page(id=key, name="home"))
                await target.commit()
            await source.delete(original)
            await source.commit()
        record = await names.lookup("page:home")
        assert (record.database, record.moving_from, record.pending) == ("us", "", False)
