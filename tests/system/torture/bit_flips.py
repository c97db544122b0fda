"""Flips bits in the files of one real node of three, while callers use it.

    python -m tests.system.torture.bit_flips [--flips 300] [--seed 1]

After each flip, the node gets time to verify its files, and is killed and started once, in either
order. It must then be whole, or have stopped with a message that names the damage. No answer may
be wrong. A flip takes about 15 seconds.
"""

import argparse
import random
import shutil
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from namestore.errors import NamestoreError, Unavailable
from namestore.localcluster import LocalCluster
from namestore.localcluster._cluster import SERVER_COMMAND
from namestore.server import EXIT_STORAGE
from namestore.server.engines.raft.settings import Timing
from tests.support.callers import Load
from tests.support.cluster import judge, run_in_new_directory
from tests.support.history import History

_NODE = "n2"
_PATIENCE_S = 180.0
# A pause between two passes of the verification, and one pass.
_VERIFY_S = Timing().verify + 3.0
_OWNERS = {f"filler:{n * 2654435761 % 2**32:08x}": f"owner {n}" for n in range(3000)}
# A pattern is drawn first, and then a file. Otherwise, most flips would hit RocksDB's own logs.
_PATTERNS = (
    *("log/*.wal", "state/*/*.sst") * 3,
    *("log/mark", "state/*/MANIFEST-*", "identity", "**/CURRENT", "**/*"),
)
# The events that show how a node became whole, the most thorough one first.
_REPAIRS = {
    "repair.complete": "whole: refilled from the others",
    "log.repaired": "whole: wrote its log again",
    "identity.repaired": "whole: wrote its identity again",
    "log.damaged_entries_dropped": "whole: dropped applied entries",
}
_NO_REPAIR = "whole: the bit was not needed, or was overwritten"


class Victim:
    """The node whose files are damaged."""

    def __init__(self, cluster: LocalCluster, rng: random.Random) -> None:
        self._cluster, self._rng = cluster, rng
        self._process = cluster.process(_NODE)
        self._path = cluster.config.node(_NODE).data_dir

    def suffer(self) -> tuple[str, str]:
        """Flips a bit and waits for the result. Returns what was done, and the result."""
        shutil.rmtree(self._path / "damaged", ignore_errors=True)  # as the guide says
        self._process.log_path.write_text("")
        done = self._flip()
        steps = [self._wait_for_verification, self._restart]
        self._rng.shuffle(steps)
        done += ", then a restart" if steps[0] == self._restart else ", while it runs"
        for step in steps:
            step()
            if not self._settle():
                return done, self._stopped()
        if repair := self._repair():
            self._read_all()
            return done, repair
        with suppress(Unavailable):  # a read may be the first to meet the damage
            self._read_all()
        if not self._settle():
            return done, self._stopped()
        self._read_all()
        return done, f"{self._repair()}, after a read" if self._repair() else _NO_REPAIR

    def _flip(self) -> str:
        while True:
            files = sorted(self._path.glob(self._rng.choice(_PATTERNS)))
            with suppress(OSError, IndexError, ValueError):  # it is gone, a directory, or empty
                path = self._rng.choice(files)
                with path.open("r+b", buffering=0) as file:
                    content = file.read().rstrip(b"\0")  # without the space for later writes
                    place = self._rng.randrange(len(content))
                    file.seek(place)
                    file.write(bytes((content[place] ^ 1 << self._rng.randrange(8),)))
                return f"{path.relative_to(self._path)} at {place}"

    def _repair(self) -> str:
        log = self._process.log_path.read_text()
        return next((result for event, result in _REPAIRS.items() if event in log), "")

    def _wait_for_verification(self) -> None:
        until = time.monotonic() + _VERIFY_S
        while time.monotonic() < until and not self._repair():
            time.sleep(0.2)

    def _restart(self) -> None:
        self._cluster.kill(_NODE)
        self._cluster.start(_NODE)

    def _settle(self) -> bool:
        """Waits until the node is a healthy voter, or has stopped. Returns False in that case."""
        until = time.monotonic() + _PATIENCE_S
        while self._process.pid is not None:
            status = self._cluster.statuses().get(_NODE)
            is_well = status is not None and status.serving and not status.damaged
            if is_well and not (self._path / "repairing").exists():
                return True
            assert time.monotonic() < until, f"{_NODE} neither recovers nor stops: {status}"
            time.sleep(0.3)
        return False

    def _read_all(self) -> None:
        with self._cluster.connect(_NODE, timeout=_PATIENCE_S) as store:
            owners = [record and record.owner for record in store.lookup_many(_OWNERS)]
            assert owners == list(_OWNERS.values()), f"{_NODE} has other names or owners"
            with store.cluster.backup() as chunks:  # reads every row
                assert all(chunks)

    def _stopped(self) -> str:
        """Checks the message of a stopped node, and follows its advice."""
        message = self._process.log_tail(3)
        is_clear = str(self._path) in message and "--wipe-and-rejoin" in message
        assert self._process.exit_code == EXIT_STORAGE, message
        assert is_clear, message
        print(message.splitlines()[-1])
        self._process.start([*SERVER_COMMAND, "--wipe-and-rejoin", "--yes"])
        assert self._settle()
        return "stopped with a clear message"


def run(directory: Path, flips: int, seed: int) -> None:
    """Raises an error at the first wrong answer or unclear ending."""
    results, answers, rng = Counter[str](), 0, random.Random(seed)
    settings = {"raft": {"snapshot_entries": 500}}
    with LocalCluster.create(directory / "c", base_port=0, settings=settings) as cluster:
        cluster.bring_up(_PATIENCE_S)
        with cluster.connect(timeout=_PATIENCE_S) as store:
            store.register_many(_OWNERS.items())
        victim = Victim(cluster, rng)
        for number in range(1, flips + 1):
            if rng.random() < 0.3:
                with cluster.connect() as store, suppress(NamestoreError):
                    store.cluster.transfer_leadership(_NODE)
            history = History(time.monotonic)
            with Load(cluster.endpoint(_NODE), history, callers=3, names=10, pause=0.2) as near:
                far = Load(cluster.endpoint("n1"), history, 1, 10, near.prefix, pause=0.2)
                far.client_prefix = "other"
                with far:
                    done, result = victim.suffer()
            answers += judge(cluster, history).total()
            results[result] += 1
            print(f"{number}: {done}: {result}", flush=True)
    print(f"{flips} flips, {answers:,} calls, no violation")
    for result, count in results.most_common():
        print(f"{count:6} {result}")


def main() -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--flips", type=int, default=300)
    parser.add_argument("--seed", type=int, default=random.randrange(10**9))
    options = parser.parse_args()
    print(f"seed {options.seed}")
    return run_in_new_directory("bit-flips", lambda path: run(path, options.flips, options.seed))


if __name__ == "__main__":
    sys.exit(main())
