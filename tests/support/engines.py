"""Database engines without a server around them."""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from namestore.config import ClusterConfig, DatabaseConfig, dev_config, on_database
from namestore.core.commands import Command, Wanted, encode_command, register
from namestore.core.values import Verdict
from namestore.database.engine import DatabaseEngine
from namestore.errors import NamestoreError


def config_for(url: str, **settings: Any) -> ClusterConfig:
    """Returns the configuration of one node. `settings` are those of `[database]`."""
    return on_database(dev_config(Path()), DatabaseConfig(url=url, **settings))


@contextmanager
def running_engine(url: str, node_id: str = "dev", **settings: Any) -> Iterator[DatabaseEngine]:
    """Runs an engine, and fails if it reports a fatal error."""
    failures: list[Exception] = []
    engine = DatabaseEngine(config_for(url, **settings), node_id, on_fatal=failures.append)
    engine.start()
    try:
        yield engine
    finally:
        engine.stop(30)
    assert failures == []


def wanting(*names: str) -> Command:
    """Returns a new request for names."""
    return register([Wanted(name, os.urandom(16), "owner") for name in names])


def propose(
    engine: DatabaseEngine, command: Command, timeout: float = 60
) -> Future[Verdict | type[NamestoreError]]:
    """Proposes a command. The result is its first verdict, or the type of the error."""
    result: Future[Verdict | type[NamestoreError]] = Future()

    def done(answer: Any) -> None:
        is_error = isinstance(answer, NamestoreError)
        result.set_result(type(answer) if is_error else answer[0][0].verdict)

    engine.propose([encode_command(command)], timeout, done)
    return result


def ask(engine: DatabaseEngine, name: str, timeout: float = 60) -> Verdict | type[NamestoreError]:
    """Registers a name, and waits for the result of `propose`."""
    return propose(engine, wanting(name), timeout).result()
