"""`python -m tests.torture.backups`: kills leaders while they archive, and checks the archive.

Three real nodes archive their state without a pause while callers change names. After some kills,
the test stops all nodes and restores every state in the archive. Each must equal the result of the
nodes' own log at that entry, and the archived log must have no gap.

Exit codes: 0 the archive is correct; 1 it is wrong, or a node failed.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import random
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

from namestore import NameStore
from namestore._config import ClusterConfig
from namestore._engine import Engine
from namestore.backup.archive import Moment, archives, pieces_of
from namestore.backup.objects import ObjectStore
from namestore.backup.rebuild import NEWEST, RebuiltState, load, rebuild
from namestore.cli.backup import found
from namestore.core.values import StateMeta
from namestore.localcluster import LocalCluster
from namestore.server import main
from namestore.server.recovery import archiver
from namestore.server.service.node import Node
from namestore.storage.data_dir import DataDirectory
from tests.support.callers import Load
from tests.support.cluster import SERVE_SECONDS, logs_of_failures, run_in_new_directory
from tests.support.eventually import eventually
from tests.support.history import History
from tests.support.servers import s3_server

_ROOT = Path(__file__).resolve().parents[2]
_NODE = (sys.executable, "-c", "from tests.torture.backups import node; node()")

# The leader removes older states, so the kills also interrupt this.
_KEEP_SECONDS = 60
# Pieces of states that a leader writes before it is killed. Most states have two new ones.
_PIECES_MAX = 4
_ANSWER_SECONDS_MAX = 1.0
_PATIENCE_SECONDS = 300.0
_KILLS_BETWEEN_CHECKS = 5
# Enough for several pieces per state. The next state shares most of them.
_NAMES, _PAYLOAD_BYTES = 1000, 1000


class DistantStore(ObjectStore):
    """An object store with slow answers, so that leaders die while they wait."""

    async def put(self, path: str, data: bytes) -> None:
        await super().put(path, data)
        await asyncio.sleep(random.uniform(0, _ANSWER_SECONDS_MAX))


def node() -> None:
    """Runs a node that archives its state without a pause."""
    archiver_of = archiver.archiver_of

    def hasty(replica: Engine, own: Node, config: ClusterConfig, node_id: str) -> object:
        assert config.backup is not None
        backup = replace(config.backup, interval_s=0, keep_s=_KEEP_SECONDS)
        return archiver_of(replica, own, replace(config, backup=backup), node_id)

    archiver.PAUSE_S = 0.3
    archiver.ObjectStore = DistantStore  # type: ignore[attr-defined]
    archiver.archiver_of = hasty  # type: ignore[assignment]
    main.main()


class Judge:
    """Compares the archive with the log of the nodes. Needs all nodes to be stopped.

    Attributes:
        restored: All archived states that were checked.
    """

    def __init__(self, path: Path, url: str) -> None:
        self.restored = set[Moment]()
        self._path, self._url = path, url
        # The result of the log, and its content at the archived moments.
        self._state = RebuiltState(path / "truth")
        self._state.begin(StateMeta())
        self._contents: dict[int, object] = {}

    def close(self) -> None:
        self._state.close()

    async def judge(self, cluster: LocalCluster) -> None:
        """Restores each state in the archive, and the newest moment."""
        (archive,) = await archives(self._url)
        bases = await archive.bases()
        log = (await archive.log_after(bases[0].index)).files
        end = log[-1].end.index if log else bases[0].index
        # The newest state may be ahead, if its leader died.
        assert end >= bases[-2:][0].index, f"the archived log ends or has a gap after entry {end}"
        self._replay(cluster, {end, *(base.index for base in bases)})
        with tempfile.TemporaryDirectory(dir=self._path) as directory:
            for base in bases:
                self._compare(await load(archive, base, Path(directory, "bases")))
            self._compare(await rebuild(archive, NEWEST, Path(directory, "newest")))
        self.restored.update(bases)

    def _replay(self, cluster: LocalCluster, indexes: set[int]) -> None:
        """Applies the nodes' log, and stores the state at these entries."""
        with ExitStack() as opened:
            logs = []
            for each in cluster.config.nodes:
                directory = DataDirectory.open(each.data_dir, cluster.config.name, each.id)
                opened.callback(directory.close)
                logs.append(directory.open_log())
            # It has all committed entries (Raft paper, section 5.4.1).
            log = max(logs, key=lambda log: (log.last_term, log.last_index))
            assert max(indexes) <= log.last_index, "an entry was archived before it was committed"
            for index in range(self._state.meta.applied_index + 1, max(indexes) + 1):
                self._state.apply(log.entries(index, 1)[0])
                if index in indexes:
                    self._contents[index] = _content(self._state)

    def _compare(self, state: RebuiltState) -> None:
        with state:
            moment = Moment.of(state.meta)
            assert _content(state) == self._contents[moment.index], f"{moment} was another state"


def _content(state: RebuiltState) -> object:
    return state.meta, list(pieces_of(state.chunks()))


def _wait_for_pieces(url: str, more: int) -> None:
    before = set(_names(url, "pieces"))
    eventually(
        lambda: len(set(_names(url, "pieces")) - before) >= more,
        f"{more} more pieces in the archive",
        _PATIENCE_SECONDS,
    )


def _is_unfinished(url: str) -> bool:
    """Whether the newest pieces belong to a state that is not complete."""
    index, _, _ = _names(url, "pieces")[-1].partition("/")
    return index > _names(url, "bases")[-1]


def _names(url: str, folder: str) -> list[str]:
    async def names() -> list[str]:
        (archive,) = await archives(url)
        return await ObjectStore.open(archive.url).names(folder)

    return asyncio.run(names())


def kill_and_restore(path: Path, url: str, kills: int) -> None:
    """Kills leaders, checks the archive, and prints the number of restored states.

    Args:
        path: An empty directory.
        url: An empty place for the archive.
        kills: Number of leaders to kill.

    Raises:
        AssertionError: The archive contradicts the nodes' log.
        NamestoreError: The archive cannot be restored, or the nodes do not serve.
    """
    os.environ["PYTHONPATH"] = os.pathsep.join((str(_ROOT), os.environ.get("PYTHONPATH", "")))
    with (
        LocalCluster.create(path / "cluster", nodes=3, base_port=0, command=_NODE) as cluster,
        logs_of_failures(cluster),
        closing(Judge(path, url)) as judge,
    ):
        with cluster.config_path.open("a") as config:
            config.write(f'\n[backup]\nto = "{url}"\n')
        cluster.start()
        with NameStore(cluster.endpoints, timeout=SERVE_SECONDS) as store:
            names = [f"post:{number}" for number in range(_NAMES)]
            store.register_many(names, "o", payload=random.randbytes(_PAYLOAD_BYTES))
        unfinished = 0
        eventually(lambda: found(url), "a first state", _PATIENCE_SECONDS)
        with Load(cluster.endpoints, History(time.monotonic), callers=2, pause=0.1):
            for number in range(1, kills + 1):
                leader = cluster.wait_for_leader(timeout=SERVE_SECONDS)
                _wait_for_pieces(url, random.randint(0, _PIECES_MAX))
                time.sleep(random.uniform(0, 2 * _ANSWER_SECONDS_MAX))  # else all die with a piece
                cluster.kill(leader)
                unfinished += _is_unfinished(url)
                if number % _KILLS_BETWEEN_CHECKS == 0 or number == kills:
                    for node_id in cluster.running():
                        cluster.kill(node_id)
                    asyncio.run(judge.judge(cluster))
                    sys.stdout.write(
                        f"{number} leaders killed, {unfinished} of them while they archived a "
                        f"state; {len(judge.restored)} states restored\n"
                    )
                    sys.stdout.flush()
                cluster.start()


def run() -> int:
    """Runs the command line."""
    parser = argparse.ArgumentParser(prog="python -m tests.torture.backups", description=__doc__)
    parser.add_argument("--kills", type=int, default=100)
    parser.add_argument("--url", help="an empty place for the archive (default: a simulated S3)")
    arguments = parser.parse_args()

    def test(path: Path) -> None:
        with ExitStack() as opened:
            if arguments.url is None:
                os.environ.update(opened.enter_context(s3_server()))
            kill_and_restore(path, arguments.url or "s3://bucket/backups", arguments.kills)

    return run_in_new_directory("backups", test)


if __name__ == "__main__":
    sys.exit(run())
