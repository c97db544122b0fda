"""The fixtures of a test module that has its own models for SQLAlchemy."""

from collections.abc import Iterator
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from namestore.contrib.sqlalchemy import AttachedEngine, attach
from namestore.testing import MemoryStore


def attached_fixtures(metadata: sa.MetaData) -> tuple[Any, Any, Any]:
    """Returns the fixtures `sql_engine`, `database` and `session`. They need one called `names`."""

    @pytest.fixture
    def sql_engine(database_url: str) -> Iterator[sa.Engine]:
        made = sa.create_engine(database_url)
        metadata.create_all(made)
        yield made
        made.dispose()

    @pytest.fixture
    def database(sql_engine: sa.Engine, names: MemoryStore) -> AttachedEngine:
        return attach(sql_engine, names, database="eu")

    @pytest.fixture
    def session(sql_engine: sa.Engine, database: AttachedEngine) -> Iterator[Session]:
        with Session(sql_engine) as opened:
            yield opened

    return sql_engine, database, session
