"""A node that is started with `--closed`."""

import asyncio
from pathlib import Path

import pytest

from namestore import NameStore
from namestore.errors import Overloaded
from namestore.server.core.commands import encode_command
from namestore.server.core.values import Cause
from namestore.server.service.node import Node
from tests.support.engines import wanting
from tests.support.eventually import eventually
from tests.support.served_node import served_node


def test_a_leader_grants_nothing_before_it_has_closed_the_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It serves no callers yet, but a read replica can forward their writes at any time."""
    close, answers = Node.close_registry, []

    async def overtaken(node: Node, cause: Cause, timeout: float) -> None:
        await asyncio.to_thread(eventually, lambda: node.health()[0], "the node leads")
        forwarded = node.writes.decide([encode_command(wanting("user:lost"))], 1, 60)
        answers.extend(await asyncio.gather(forwarded, return_exceptions=True))
        await close(node, cause, timeout)

    monkeypatch.setattr(Node, "close_registry", overtaken)
    with served_node(tmp_path, closed=True) as node, NameStore(node.endpoint, timeout=60) as names:
        assert names.lookup("user:lost") is None
        assert list(map(type, answers)) == [Overloaded]
        names.cluster.open()
        assert names.register("user:new")


def test_the_status_warns_while_the_option_remains(tmp_path: Path) -> None:
    """It may have been left in the file of a service."""
    with served_node(tmp_path, closed=True) as node, NameStore(node.endpoint, timeout=60) as names:
        names.cluster.open()
        assert "runs with --closed" in str(names.cluster.status()[0].node.warnings)
