from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from namestore import NameStore
from namestore.contrib.protect import routes
from tests.support.postgres import Postgres
from tests.support.protected import Site
from tests.support.served_node import served_node


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with served_node(tmp_path_factory.mktemp("node")) as node:
        yield node.endpoint


@pytest.fixture(scope="module")
def names(endpoint: str) -> Iterator[NameStore]:
    with NameStore(endpoint, timeout=60) as client:
        yield client


@pytest.fixture
def impatient(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets `protect` try its agents only once."""
    monkeypatch.setattr(routes, "_WAITING_SECONDS", 0)


def _running(postgres: Postgres, endpoint: str, directory: Path) -> Iterator[Site]:
    with Site(postgres, endpoint, directory) as site:
        site.start_agents("--timeout", "60")
        yield site


@pytest.fixture(scope="module")
def eu(
    postgres: Postgres, endpoint: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Site]:
    """A database with a running agent, for all tests of a module."""
    yield from _running(postgres, endpoint, tmp_path_factory.mktemp("eu"))


@pytest.fixture(scope="module")
def us(
    postgres: Postgres, endpoint: str, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Site]:
    """A second one."""
    yield from _running(postgres, endpoint, tmp_path_factory.mktemp("us"))


@pytest.fixture(autouse=True)
def _forget_earlier_rules(request: pytest.FixtureRequest) -> None:
    """Deletes the rules of earlier tests, which each sweep and each `protect` would examine.

    The last rule stays, so that new triggers do not get the numbers of old ones.
    """
    for name in {"eu", "us"} & set(request.fixturenames):
        root = request.getfixturevalue(name).root
        if root.execute("SELECT to_regclass('namestore_data.rules')").fetchone()[0]:
            root.execute(
                "DELETE FROM namestore_data.rules "
                "WHERE id < (SELECT max(id) FROM namestore_data.rules)"
            )


@pytest.fixture
def new_site(postgres: Postgres, endpoint: str, tmp_path: Path) -> Iterator[Callable[..., Site]]:
    """Creates databases for one test, with the options of `Site`. Their agents do not run yet."""
    with ExitStack() as stack:

        def create(server: Postgres = postgres, endpoints: str = endpoint, **options: Any) -> Site:
            return stack.enter_context(Site(server, endpoints, tmp_path, **options))

        yield create
