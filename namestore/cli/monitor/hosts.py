"""Runs the operator's command that creates, lists and destroys hosts; see docs/guides/monitor.md.

Invariant: whatever the command does, a call returns checked values or raises `HostsFailed`.
"""

import json
import os
import shlex
import signal
import subprocess
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from namestore._platform import unix  # noqa: F401  # for process groups
from namestore.api.addresses import is_address
from namestore.cli.monitor.plan import Host
from namestore.client.values.cluster import MemberState
from namestore.errors import NamestoreError
from namestore.server.config import unusable_node_id

_CHANGE_S_MAX = 600.0
_LIST_S_MAX = 30.0
_CHECK_EVERY_S = 0.1
_OUTPUT_BYTES_MAX = 1024 * 1024
_FORM = '{"id": "n4", "region": "eu", "raft": "10.0.0.4:7201", "grpc": "10.0.0.4:7101"}'


class HostsFailed(NamestoreError):
    """The command failed, took too long, or printed something else than hosts."""


class HostsCommand:
    """The command, which runs in `directory`. Several threads can call it at the same time."""

    def __init__(self, command: Sequence[str], directory: Path) -> None:
        self._command = command
        self._directory = directory
        self._is_stopped = False

    def stop(self) -> None:
        """Makes the present and all later calls kill the command, and fail."""
        self._is_stopped = True

    def list(self) -> dict[str, Host]:
        """Returns the hosts that the monitor may destroy, by id."""
        listed = _parsed(self._run(["list"], _LIST_S_MAX, {}))
        if not isinstance(listed, list):
            raise HostsFailed(f"list must print a JSON array of hosts, such as [{_FORM}]")
        return {host.node_id: host for host in map(_host, listed)}

    def create(self, node_id: str, region: str, members: Sequence[MemberState]) -> Host:
        """Creates a host whose node runs and is configured with these members."""
        described = [
            {"id": m.node_id, "region": m.region, "raft": m.raft_address, "grpc": m.grpc_address}
            for m in members
        ]
        variables = {"NAMESTORE_MEMBERS": json.dumps(described)}
        host = _host(_parsed(self._run(["create", node_id, region], _CHANGE_S_MAX, variables)))
        if host.node_id != node_id:
            raise HostsFailed(f"create printed the id {host.node_id} instead of {node_id}")
        return host

    def destroy(self, node_id: str, *, keep_disk: bool) -> None:
        """Destroys a host."""
        variables = {"NAMESTORE_KEEP_DISK": "1" if keep_disk else "0"}
        self._run(["destroy", node_id], _CHANGE_S_MAX, variables)

    def _run(self, arguments: Sequence[str], timeout: float, variables: Mapping[str, str]) -> bytes:
        command = [*self._command, *arguments]
        try:
            # A file, because a pipe would stay open if the command leaves a process behind.
            with (
                tempfile.TemporaryFile() as output,
                subprocess.Popen(
                    command,
                    stdin=subprocess.DEVNULL,
                    stdout=output,
                    cwd=self._directory,
                    env={**os.environ, **variables},
                    process_group=0,
                ) as process,
            ):
                try:
                    code = self._wait(process, timeout)
                except BaseException:  # a timeout, `stop`, or an interrupt
                    with suppress(ProcessLookupError):
                        os.killpg(process.pid, signal.SIGKILL)
                    raise
                output.seek(0)
                printed = output.read(_OUTPUT_BYTES_MAX)
        except subprocess.TimeoutExpired:
            raise HostsFailed(f"{shlex.join(command)} took more than {timeout:g} s") from None
        except (OSError, ValueError) as error:
            raise HostsFailed(f"{shlex.join(command)} cannot run: {error}") from error
        if code:
            raise HostsFailed(f"{shlex.join(command)} exited with code {code}")
        return printed

    def _wait(self, process: subprocess.Popen[bytes], timeout: float) -> int:
        deadline = time.monotonic() + timeout
        while not self._is_stopped and time.monotonic() < deadline:
            with suppress(subprocess.TimeoutExpired):
                return process.wait(_CHECK_EVERY_S)
        raise subprocess.TimeoutExpired(process.args, timeout)


def _parsed(printed: bytes) -> object:
    try:
        return json.loads(printed)
    except ValueError, RecursionError:
        raise HostsFailed(
            f"the command printed {printed[:80]!r}, which is not JSON; print messages to standard "
            "error"
        ) from None


def _host(value: object) -> Host:
    match value:
        case {"id": str(node_id), "region": str(region), "raft": str(raft), "grpc": str(grpc)}:
            is_valid = not unusable_node_id(node_id) and region.isprintable()
            if is_valid and is_address(raft) and is_address(grpc):
                return Host(node_id, region, raft, grpc)
    raise HostsFailed(f"the command printed {value!r:.200} instead of a host, such as {_FORM}")
