"""Runs nginx with the configuration in deploy/nginx, in front of nodes on this machine."""

import shutil
import socket
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from benchmarks.processes import BenchmarkError, Servers
from namestore.localcluster._process import free_ports
from namestore.server.config import TlsConfig

FOLDER = Path(__file__).resolve().parents[2] / "deploy" / "nginx"
SHIPPED = (FOLDER / "namestore.conf").read_text()
# The certificate of the nodes must have this name.
HOST_NAME = "names.example.org"
_TEMPORARY_FILES = "client_body", "proxy", "fastcgi", "uwsgi", "scgi"


@contextmanager
def running_nginx(
    directory: Path,
    files: TlsConfig,
    *,
    grpc: Sequence[str],
    http: Sequence[str],
    configuration: str = SHIPPED,
    program: str = "nginx",
) -> Iterator[str]:
    """Runs nginx as one process, and yields its host:port. Only addresses and paths are replaced.

    Args:
        directory: For nginx's own files.
        files: nginx's certificate and key, and the authority of the nodes.
        grpc: The gRPC addresses of the three nodes.
        http: Their HTTP addresses.
        configuration: The text of namestore.conf.
        program: The name or path of nginx.
    """
    if not shutil.which(program):
        raise BenchmarkError("nginx is not on the PATH; on Debian, it is in /usr/sbin")
    (port,) = free_ports(1)
    replacements = {
        "listen 443": f"listen 127.0.0.1:{port}",
        "/etc/nginx/tls/names.pem": str(files.certificate),
        "/etc/nginx/tls/names.key": str(files.key),
        "/etc/nginx/tls/authority.pem": str(files.authority),
    }
    for number in range(3):
        replacements[f"n{number + 1}.example.org:7101"] = grpc[number]
        replacements[f"n{number + 1}.example.org:7301"] = http[number]
    for shown, used in replacements.items():
        configuration = configuration.replace(shown, used)
    own_files = "".join(f"{kind}_temp_path {kind};\n" for kind in _TEMPORARY_FILES)
    # If root starts nginx without `user`, some builds look for the group nobody, which Debian
    # lacks. If another user starts nginx, it ignores that line.
    (directory / "nginx.conf").write_text(
        "user root root;\n"
        "daemon off; master_process off; pid nginx.pid; error_log stderr;\n"
        "events { worker_connections 8192; }\n"
        f"http {{\naccess_log off;\n{own_files}{configuration}}}\n"
    )
    servers = Servers(directory)
    try:
        servers.start("nginx", [program, "-e", "stderr", "-p", str(directory), "-c", "nginx.conf"])
        servers.wait_until(lambda: _listens(port), "nginx listens")
        yield f"127.0.0.1:{port}"
    finally:
        servers.kill("nginx")


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
