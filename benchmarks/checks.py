"""Measures the processor time of the running checksums and of the verification of files.

    python -m benchmarks.checks [--names 500000]

It imports names into three nodes, in batches, which writes the most data per second. The rate is
limited by the processor, and two runs differ by more than these checks cost. So it reports their
share of each node's processor time instead of comparing two rates.
"""

from __future__ import annotations

import argparse
import atexit
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import Any

from benchmarks import interruption
from benchmarks.capacity import Table, import_names, set_policy
from namestore.localcluster import LocalCluster
from namestore.raft.checksums import Checksums
from namestore.server.main import main as run_server
from namestore.storage.state_store import RocksState
from namestore.storage.wal import Wal

_TIMED = {
    "checksums": [(Checksums, name) for name in ("extend", "advance", "on_request", "on_result")],
    "verification": [(Wal, "verify"), (RocksState, "verify")],
}
_RESULT = "share of the processor time:"


def run_timed_node() -> None:
    """Runs a node, which logs the shares when it ends."""
    spent = Counter[str]()

    def timed(part: str, method: Any) -> Any:
        def call(*arguments: Any) -> Any:
            began = time.thread_time_ns()
            try:
                return method(*arguments)
            finally:
                spent[part] += time.thread_time_ns() - began

        return call

    def report() -> None:
        shares = (f"{part} {spent[part] / time.process_time_ns():.1%}" for part in _TIMED)
        print(_RESULT, ", ".join(shares), flush=True)

    for part, methods in _TIMED.items():
        for kind, name in methods:
            setattr(kind, name, timed(part, getattr(kind, name)))
    atexit.register(report)
    run_server()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--names", type=int, default=500_000)
    names = parser.parse_args().names
    root = str(Path(__file__).resolve().parents[1])
    code = (
        f"import sys; sys.path.append({root!r}); import benchmarks.checks as c; c.run_timed_node()"
    )
    with (
        interruption.heeded(),
        tempfile.TemporaryDirectory(prefix="namestore-benchmark-") as path,
        LocalCluster.create(
            Path(path), base_port=0, command=[sys.executable, "-c", code]
        ) as cluster,
    ):
        cluster.bring_up()
        set_policy(cluster)
        import_names(cluster, Table(), names, callers=2)
        for node_id in cluster.node_ids:
            cluster.stop(node_id)
            log = cluster.process(node_id).log_path.read_text()
            print(f"{node_id}:", _RESULT + log.partition(_RESULT)[2].partition("\n")[0])


if __name__ == "__main__":
    main()
