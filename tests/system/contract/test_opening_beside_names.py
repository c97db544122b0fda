"""A node asks the other nodes of its configuration before it opens a cluster without data."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path

import pytest

from namestore import NameStore
from namestore.errors import ConfigError
from namestore.server.config import CallersConfig, NodeConfig, TokenConfig
from tests.support.certificates import Authority
from tests.support.served_node import PATIENCE_SECONDS, ServedNode, served_node
from tests.support.servers import closed_port

pytestmark = pytest.mark.full

TOKEN = "operator-of-this-test"
OPERATOR = TokenConfig("operator", sha256(TOKEN.encode()).digest(), ("*",))


@contextmanager
def empty_node(
    directory: Path, grpc: str, http: str = "", callers: CallersConfig | None = None
) -> Iterator[ServedNode]:
    """Runs a node without data, whose configuration has a replica at these addresses."""
    other = NodeConfig("other", grpc, closed_port(), directory / "other", http=http, replica=True)
    own = NodeConfig("dev", closed_port(), closed_port(), directory)
    with served_node(directory, callers, starts_open=False, nodes=(own, other)) as node:
        yield node


def test_it_stays_closed_while_the_other_node_runs_and_has_names(tmp_path: Path) -> None:
    with (
        served_node(tmp_path / "old") as old,
        NameStore(old.endpoint, timeout=PATIENCE_SECONDS) as old_names,
        empty_node(tmp_path / "empty", old.endpoint) as empty,
        NameStore(empty.endpoint, timeout=PATIENCE_SECONDS) as names,
    ):
        assert old_names.register("user:ann")
        with pytest.raises(ConfigError, match=f"{old.endpoint} has names"):
            names.cluster.open()
        old.stop()
        names.cluster.open()
        assert names.register("user:ann")


@pytest.mark.parametrize("has_names", (True, False))
def test_it_needs_neither_a_token_nor_an_authority(
    has_names: bool, tmp_path: Path, authority: Authority
) -> None:
    """`cluster init` gives neither to a node on PostgreSQL."""
    files = authority.issue("dev")
    callers = CallersConfig(files.certificate, files.key, tokens=(OPERATOR,))
    access = {"tls": authority.certificate, "token": TOKEN, "timeout": PATIENCE_SECONDS}
    with (
        served_node(tmp_path / "old", callers) as old,
        NameStore(old.endpoint, **access) as old_names,
        empty_node(tmp_path / "new", old.endpoint, old.http.partition("//")[2], callers) as empty,
        NameStore(empty.endpoint, **access) as names,
    ):
        if has_names:
            assert old_names.register("user:ann")
            with pytest.raises(ConfigError, match=f"{old.endpoint} has names"):
                names.cluster.open()
        else:
            names.cluster.open()


def test_a_silent_node_does_not_prevent_the_first_day(tmp_path: Path) -> None:
    """A client with several endpoints gives each attempt only a part of its time."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"127.0.0.1:{silent.getsockname()[1]}"
        with (
            empty_node(tmp_path, address, address) as empty,
            NameStore([empty.endpoint, closed_port()], timeout=30) as names,
        ):
            names.cluster.open()
            assert names.register("user:ann")
