"""What an application can import with nothing but the packages of the client."""

from __future__ import annotations

from pathlib import Path

from tests.support.programs import run_python

WITHOUT = """
import os, signal, sys
from importlib import import_module

for name in sys.argv[1].split():
    sys.modules[name] = None  # as if it were not installed
# Windows has none of these.
for name in ("fork", "geteuid", "register_at_fork", "uname"):
    delattr(os, name)
for name in ("SIGALRM", "SIGCHLD", "SIGHUP", "SIGKILL", "SIGPIPE", "SIGUSR1"):
    delattr(signal, name)
for name in ("fcntl", "grp", "pwd", "resource", "termios"):
    sys.modules[name] = None
import namestore.aio, namestore.cli.main, namestore.policy
from namestore import NameStore, errors
for name in (
    "embedded", "testing", "server.main", "localcluster", "policy.check", "backup.archive"
):
    try:
        import_module("namestore." + name)
    except errors.NotInstalled as error:
        assert "pip install 'namestore[server]'" in str(error)
    else:
        raise AssertionError(name)
from click.testing import CliRunner
for command in ("create", "list", "verify", "restore"):
    words = "--data-dir", "unused", "backup", command, "file:///unused"
    result = CliRunner().invoke(namestore.cli.main.cli, words)
    assert (result.exit_code, "namestore[server]" in result.output) == (2, True), result.output
"""
EMBEDDED = """
import sys
from namestore import embedded

with embedded.open(sys.argv[1]) as names:
    assert names.register("user:alice", owner="1")
assert not {"grpc", "starlette", "uvicorn"} & sys.modules.keys()
"""
SERVER_PACKAGES = (
    "grpc grpc_health grpc_reflection idna msgspec obstore precis_i18n prometheus_client pysyncobj "
    "rocksdict starlette structlog uvicorn uvloop"
)


def test_client_and_command_line_need_no_package_of_the_server() -> None:
    result = run_python(WITHOUT, SERVER_PACKAGES)
    assert result.returncode == 0, result.stderr


def test_an_embedded_registry_loads_no_network_server(tmp_path: Path) -> None:
    """gRPC would cost the application memory, and start threads of its own."""
    result = run_python(EMBEDDED, str(tmp_path))
    assert result.returncode == 0, result.stderr
