"""Shows whether the memory of a node stops growing: `python -m benchmarks.memory`.

One node with TLS and frequent backups serves short-lived clients, over gRPC and HTTPS.
"""

from __future__ import annotations

import argparse
import os
import re
import ssl
import sys
import tempfile
import time
import uuid
from collections.abc import Sequence
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPSConnection
from pathlib import Path

from benchmarks.peers.interface import OWNER, BenchmarkError
from benchmarks.sign_ups import DISK
from namestore.localcluster import LocalCluster
from namestore.localcluster._files import TLS, tls_files

_HTTPS_PER_VISIT = 4
_ROW_EVERY_S = 60.0


def _fill_caches(cluster: LocalCluster) -> None:
    """Writes and reads more than the caches hold. While they fill, a leak could not be seen."""
    with cluster.connect(timeout=30) as store:
        pages = [[f"user:{uuid.uuid4().hex}" for _ in range(500)] for _ in range(140)]
        for page in pages:
            store.register_many(page, OWNER, os.urandom(1000))
        for page in pages:
            store.lookup_many(page)


def _visit(cluster: LocalCluster, context: ssl.SSLContext) -> None:
    """Registers, reads and releases a name, over new connections."""
    node, name = cluster.config.nodes[0], f"user:{uuid.uuid4().hex}"
    token = (cluster.path / TLS / "operator.token").read_text()
    with cluster.connect(timeout=30) as store:
        store.register(name, OWNER)
        for _ in range(_HTTPS_PER_VISIT):
            with closing(HTTPSConnection(str(node.http), context=context, timeout=30)) as https:
                https.request(
                    "GET", f"/v1/names/{name}", None, {"Authorization": f"Bearer {token}"}
                )
                answer = https.getresponse()
                body = answer.read()
                if answer.status != HTTPStatus.OK:
                    raise BenchmarkError(f"a look-up failed: {body!r}")
        store.release(name, OWNER)


def _resident_mib(cluster: LocalCluster) -> int:
    status = Path(f"/proc/{cluster.process('n1').pid}/status").read_text()
    return int(re.findall(r"VmRSS:\s*(\d+)", status)[0]) // 1024


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__.split(":")[0])
    parser.add_argument("--seconds", type=float, default=300.0, help="of the run [300]")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory(dir=DISK) as directory:
        path, backups = Path(directory, "cluster"), Path(directory, "backups")
        backups.mkdir()
        settings = {"backup": {"to": backups.as_uri(), "interval": "60s"}}
        with LocalCluster.create(
            path, nodes=1, base_port=0, tls=True, settings=settings
        ) as cluster:
            cluster.bring_up()
            _fill_caches(cluster)
            context = ssl.create_default_context(cafile=tls_files(path, "n1").authority)
            print("| seconds | connections | lowest, MiB | highest, MiB |\n|---:|---:|---:|---:|")
            start, until_s, connections = time.monotonic(), 0.0, 0
            while until_s < options.seconds:
                until_s = min(until_s + _ROW_EVERY_S, options.seconds)
                sizes = [_resident_mib(cluster)]
                while time.monotonic() - start < until_s:
                    _visit(cluster, context)
                    connections += 1 + _HTTPS_PER_VISIT
                    sizes.append(_resident_mib(cluster))
                print(
                    f"| {until_s:.0f} | {connections:,} | {min(sizes)} | {max(sizes)} |", flush=True
                )
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
