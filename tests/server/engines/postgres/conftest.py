"""Real PostgreSQL servers for the tests of the postgres engine."""

from collections.abc import Iterator

import pytest

from tests.support.postgres import Postgres


@pytest.fixture
def url(postgres: Postgres) -> str:
    """The URL of an empty database on the shared server."""
    return postgres.new_database()


@pytest.fixture
def server() -> Iterator[Postgres]:
    """A server for this test alone."""
    with Postgres() as own:
        yield own
