"""A node that starts a moment too early ends with a code after which it is restarted."""

import socket
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from namestore.certificates import issue_certificate, make_authority
from namestore.localcluster._process import SERVER_COMMAND
from namestore.server import EXIT_FAILED
from namestore.server.storage.data_dir import DataDirectory
from tests.support.programs import run_program
from tests.support.servers import closed_port

pytestmark = [pytest.mark.cluster, pytest.mark.full]

_TLS = '[tls]\ncertificate = "n1.pem"\nkey = "n1.key"\nauthority = "authority.pem"'
# The resolver refuses this name without asking a name server.
_UNKNOWN = "-not-yet-.invalid"


@pytest.mark.parametrize(
    ("late", "words"),
    (
        ({"grpc": "192.0.2.77:7101"}, "192.0.2.77 is not an address of this machine"),
        ({"raft": "192.0.2.77:7201"}, "not an address of this machine"),
        ({"http": f"{_UNKNOWN}:7301"}, f"{_UNKNOWN} cannot be resolved"),
        ("port", "another process uses the port"),
        ("certificate file", "cannot be read"),
        ("clock", "not yet valid"),
        ("lock", "is using this data directory"),
        ({"data_dir": "/proc/not-mounted/n1"}, "cannot be used as a data directory"),
    ),
    ids=str,
)
def test_a_condition_that_can_pass_does_not_keep_a_node_down(
    tmp_path: Path, late: str | dict[str, str], words: str
) -> None:
    node = {"id": "n1", "grpc": closed_port(), "raft": closed_port(), "data_dir": "n1"}
    with ExitStack() as stack:
        if isinstance(late, dict):
            node |= late
        elif late == "port":
            taken = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            node["grpc"] = f"127.0.0.1:{taken.getsockname()[1]}"
        elif late == "lock":
            stack.enter_context(closing(DataDirectory.open(tmp_path / "n1", "c", "n1")))
        elif late == "clock":
            make_authority(tmp_path)
            issue_certificate(tmp_path, "c", "n1", valid_from=datetime.now(UTC) + timedelta(days=1))
        lines = ['[cluster]\nname = "c"\nallow_insecure_network = true\n[[nodes]]']
        lines += [f'{key} = "{value}"' for key, value in node.items()]
        lines += [_TLS] if late in ("certificate file", "clock") else []
        (file := tmp_path / "cluster.toml").write_text("\n".join(lines))
        ended = run_program(*SERVER_COMMAND, "--config", file, "--node", "n1")
    assert (ended.returncode, words in ended.stderr) == (EXIT_FAILED, True), ended.stderr
