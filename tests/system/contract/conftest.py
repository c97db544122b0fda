"""Nodes and transports for tests that need nothing special of them."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from namestore import NameStore
from namestore.server import process
from namestore.server.http.app import application
from tests.support.described import calls_match_the_document, recording  # noqa: F401
from tests.support.running_node import RunningNode, start
from tests.support.served_node import ServedNode, served_node
from tests.support.transports import Stage


@pytest.fixture(scope="module", autouse=True)
def _recorded_calls() -> Iterator[None]:
    """Records the calls over HTTP to all nodes in this process, also those of a browser."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(process, "application", lambda *given: recording(application(*given)))
        yield


@pytest.fixture
async def running(tmp_path: Path) -> AsyncIterator[RunningNode]:
    node = await start(tmp_path)
    yield node
    await node.ended()


@pytest.fixture
def node(tmp_path: Path, engine: str) -> Iterator[ServedNode]:
    with served_node(tmp_path, engine=engine) as served:
        yield served


@pytest.fixture
def store(node: ServedNode) -> Iterator[NameStore]:
    with NameStore(node.endpoint, timeout=60) as made:
        yield made


@pytest.fixture
def stage() -> Iterator[Stage]:
    made = Stage()
    yield made
    made.close()
