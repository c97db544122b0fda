"""Real databases and a real cluster for applications that use claims."""

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.contrib.claims.databases import VENDORS, Databases, is_left_to_mariadb
from tests.contrib.claims.scenarios import is_covered_elsewhere
from tests.support.cluster import running_cluster
from tests.support.postgres import Postgres


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    items[:] = [
        item for item in items if not (is_covered_elsewhere(item) or is_left_to_mariadb(item))
    ]


@pytest.fixture(scope="session")
def databases(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Databases]:
    with ExitStack() as stack:
        yield Databases(tmp_path_factory, stack)


@pytest.fixture(autouse=True)
def _drop_databases(databases: Databases) -> Iterator[None]:
    with databases.dropping():
        yield


@pytest.fixture(scope="session")
def postgres(databases: Databases) -> Postgres:
    return databases.server("postgresql")


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


@pytest.fixture(params=VENDORS)
def database_url(request: pytest.FixtureRequest, databases: Databases) -> str:
    """The URL of a database of each kind, for SQLAlchemy.

    It has no rows, but keeps the tables of the module's earlier tests. A test that changes the
    schema needs the mark `own_database`.
    """
    return _without_rows(request, databases, request.param)


@pytest.fixture
def sqlite_url(request: pytest.FixtureRequest, databases: Databases) -> str:
    """Like `database_url`, for a further database in SQLite."""
    return _without_rows(request, databases, "sqlite")


def _without_rows(request: pytest.FixtureRequest, databases: Databases, vendor: str) -> str:
    if request.node.get_closest_marker("own_database"):
        return databases.new(vendor)
    return databases.shared(vendor, f"{request.path} {request.fixturename}")


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The endpoints of three nodes."""
    with running_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield ",".join(node.grpc for node in cluster.config.nodes)
