"""What must work on Windows, and what must name the remedy there.

The workflow runs this file on Windows, and `test_systems.py` on Linux without what Windows lacks.
Both copy it into an empty folder, because the fixtures of the other tests need Linux.
"""

import asyncio
import socket
from importlib import import_module
from pathlib import Path
from uuid import UUID, uuid4

import pytest
import sqlalchemy as sa
from click.testing import CliRunner
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from namestore import PRESETS, NameStore, errors
from namestore import __main__ as programs
from namestore.cli.main import cli
from namestore.contrib.sqlalchemy import attach, unique_name
from namestore.testing import MemoryStore

REMEDY = "use WSL or the container"


class Base(DeclarativeBase):
    pass


class User(Base):
    __tablename__ = "users"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    username: Mapped[str] = unique_name("user", sa.String(30))


def test_both_clients_use_the_registry_for_tests(namestore: MemoryStore) -> None:
    assert namestore.register("user:alice", owner="1")
    assert not asyncio.run(namestore.aio.register("user:alice", owner="2"))


def test_sqlalchemy_refuses_a_look_alike(namestore: MemoryStore) -> None:
    namestore.put_namespace("user", PRESETS["username"])
    engine = sa.create_engine("sqlite://")
    attach(engine, namestore, database="eu")
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.add(User(username="paypal"))
        session.commit()
        session.add(User(username="paypa1"))
        with pytest.raises(errors.NameRefused):
            session.commit()
    engine.dispose()


def test_the_client_says_that_it_cannot_connect() -> None:
    """Windows tries a closed port for as long as the client waits, so the reason can vary."""
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        with NameStore(f"127.0.0.1:{closed.getsockname()[1]}", timeout=1) as names:
            with pytest.raises(errors.Unreachable):
                names.lookup("user:alice")


def test_the_files_of_a_cluster_are_written_for_linux(tmp_path: Path) -> None:
    prod = str(tmp_path / "prod")
    for words in (
        ("init", prod, "a", "b", "c", "--dns-name", "names.internal"),
        ("init-node", prod, "n4", "d"),
        ("renew", prod),
    ):
        result = CliRunner().invoke(cli, ["cluster", *words], catch_exceptions=False)
        assert result.exit_code == 0, result.output
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert tmp_path / "prod/n4/environment" in files
    assert [path for path in files if b"\r" in path.read_bytes()] == []


def test_an_export_replaces_a_file(
    namestore: MemoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("namestore.cli.options.CliSession.store", lambda *_, **__: namestore)
    namestore.register("user:zoé", owner="1")
    file = tmp_path / "names.txt"
    file.write_text("old")
    result = CliRunner().invoke(cli, ["export", "--format", "names", "--output", str(file)])
    assert result.exit_code == 0, result.output
    assert file.read_bytes() == "user:zoé\n".encode()


@pytest.mark.parametrize(
    "module", ("certificates", "contrib.mongodb", "contrib.documents", "contrib.protect.rows")
)
def test_a_module_for_applications_can_be_imported(module: str) -> None:
    import_module(f"namestore.{module}")


@pytest.mark.parametrize("module", ("embedded", "localcluster"))
def test_a_module_with_a_node_names_the_remedy(module: str) -> None:
    with pytest.raises(errors.NotInstalled, match=REMEDY):
        import_module(f"namestore.{module}")


@pytest.mark.parametrize("program", ("server", "local_cluster"))
def test_a_server_names_the_remedy(program: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="2"):
        getattr(programs, program)()
    assert REMEDY in capsys.readouterr().err


@pytest.mark.parametrize(
    "command",
    (
        "--data-dir unused lookup user:alice",
        "agent postgresql:///unused --listen 127.0.0.1:0",
        "backup verify file:///unused",
        "cluster rolling-restart --run unused",
        "monitor",
    ),
)
def test_a_command_that_needs_unix_names_the_remedy(command: str) -> None:
    result = CliRunner().invoke(cli, command.split())
    assert (result.exit_code, REMEDY in result.output) == (2, True), result.output
