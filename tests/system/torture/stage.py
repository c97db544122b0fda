"""The cluster on which the faults act. Knows which nodes are down on purpose.

A thread observes the nodes. It reports nodes that ended by themselves, and terms with two leaders.
"""

import threading
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any, Self

from namestore import NameStore
from namestore.certificates import make_authority
from namestore.client.values.cluster import NodeRole
from namestore.localcluster import LocalCluster, LocalClusterError
from namestore.localcluster._files import TLS, render_config
from namestore.localcluster._process import NodeProcess
from tests.support.linearizability import Violation
from tests.system.torture import world
from tests.system.torture.network import Link, Network

RECOVERY_SECONDS = 60.0
_STOP_SECONDS = 8.0
_LOOK_SECONDS = 0.25
_LOOK_AGE_MAX = 30.0
_DISK_BYTES = 96 * 1024 * 1024

Pairs = Sequence[tuple[str, str]]


class PlacedCluster(LocalCluster):
    """A cluster whose nodes run in the places of a network."""

    network: Network

    @classmethod
    def place(cls, path: Path, network: Network, random: Random) -> Self:
        """Creates a cluster with or without TLS, and with a random interval of snapshots."""
        settings = {
            "raft": {"snapshot_entries": random.choice((200, 2_000, 100_000))},
            "limits": {"request_timeout_ms": 3_000, "drain_timeout_ms": 5_000},
        }
        made = LocalCluster.create(path, base_port=0)
        if random.random() < 0.5:
            make_authority(path / TLS)
        text = render_config("torture", network.addresses(), settings)
        open_network = "[cluster]\nallow_insecure_network = true\n"
        made.config_path.write_text(text.replace("[cluster]\n", open_network))
        cluster = cls(path)
        cluster.network = network
        for node_id in cluster.node_ids:
            cluster.new_disk(node_id)
            cluster.new_process(node_id)
        return cluster

    def __exit__(self, *raised: Any) -> None:
        super().__exit__(*raised)
        for node_id in self.node_ids:
            world.unmount(self.config.node(node_id).data_dir)

    def new_disk(self, node_id: str) -> None:
        """Replaces a node's disk by an empty one."""
        place = self.config.node(node_id).data_dir
        place.mkdir(exist_ok=True)
        with suppress(OSError):
            world.unmount(place)
        world.mount("tmpfs", place, f"size={_DISK_BYTES},mode=700")

    def new_process(self, node_id: str, *options: str) -> NodeProcess:
        """The process for the next start of a node, with these options."""
        command = (*self.network.command(node_id), "namestore", "server", *options)
        process = NodeProcess(node_id, self.path, command)
        self._processes[node_id] = process
        return process


class Stage:
    """Stops, pauses and disconnects nodes. Use it as a context manager, on the main thread.

    Attributes:
        down: Nodes that may end. A node is added before it is stopped.
        leaders: The leader of each term.
    """

    def __init__(self, cluster: PlacedCluster, diary: Path) -> None:
        self.cluster = cluster
        self.network = cluster.network
        self.node_ids = cluster.node_ids
        self.down: set[str] = set()
        self.leaders: dict[int, str] = {}
        self._brought_down = 0
        self._diary = diary.open("w")
        self._began = self._looked = time.monotonic()
        self._held: Counter[str] = Counter()
        self._linked: list[tuple[Pairs, Link]] = []
        self._found: list[str] = []
        self._ended = threading.Event()
        self._watch = threading.Thread(target=self._observe, name="watch", daemon=True)

    def __enter__(self) -> Self:
        self._watch.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._watch.join()
        self._diary.close()

    def note(self, *words: object) -> None:
        """Writes a line to the diary."""
        second = time.monotonic() - self._began
        self._diary.write(f"{second:9.3f} {' '.join(map(str, words))}\n")
        self._diary.flush()

    def check(self) -> None:
        """Raises `Violation` for what was observed, or if the nodes are no longer observed."""
        if self._found:
            raise Violation("\n".join(self._found))
        if time.monotonic() - self._looked > _LOOK_AGE_MAX:
            raise Violation("the nodes cannot be observed any more")

    # -- choosing -------------------------------------------------------------------------------

    def any_node(self, random: Random) -> str:
        """A random node, if possible one that is not down."""
        up = [node_id for node_id in self.node_ids if node_id not in self.down]
        return random.choice(up or self.node_ids)

    def leader(self, random: Random) -> str:
        """The last known leader, or any node."""
        fallback = self.any_node(random)
        return self.leaders[max(self.leaders)] if self.leaders else fallback

    def others(self, *left_out: str) -> list[str]:
        """All nodes but these."""
        return [node_id for node_id in self.node_ids if node_id not in left_out]

    # -- acting ---------------------------------------------------------------------------------

    def bring_down(self, node_id: str) -> None:
        """Marks a node as one that may end."""
        self.down.add(node_id)
        self._brought_down += 1

    def kill(self, node_id: str) -> None:
        """SIGKILL."""
        self.bring_down(node_id)
        self.note("kill", node_id)
        self.cluster.kill(node_id)

    def stop(self, node_id: str) -> None:
        """SIGTERM, and SIGKILL if the node does not end in time."""
        self.bring_down(node_id)
        self.note("stop", node_id)
        try:
            self.cluster.stop(node_id, timeout=_STOP_SECONDS)
        except LocalClusterError:
            self.cluster.kill(node_id)

    def bring_back(self, node_id: str) -> None:
        """Starts a node unless it runs."""
        self.note("start", node_id)
        if self.cluster.process(node_id).pid is None:
            self.cluster.new_process(node_id)
            self.cluster.start(node_id)
        self.down.discard(node_id)

    @contextmanager
    def paused(self, node_ids: Iterable[str]) -> Iterator[None]:
        """Pauses running nodes. Pauses may overlap."""
        held = [node for node in node_ids if self.cluster.process(node).pid is not None]
        self.note("pause", *held)
        self._held.update(held)
        try:
            for node in held:
                self.cluster.pause(node)
            yield
        finally:
            self._held.subtract(held)
            free = [node for node in held if not self._held[node]]
            self.note("resume", *free)
            for node in free:
                self.cluster.resume(node)

    @contextmanager
    def linked(self, pairs: Pairs, link: Link) -> Iterator[None]:
        """Changes links. Changes may overlap."""
        self.note(link, *(f"{a}>{b}" for a, b in pairs))
        mine = (pairs, link)
        self._linked.append(mine)
        self.network.set_links(pairs, link)
        try:
            yield
        finally:
            self._linked = [each for each in self._linked if each is not mine]
            self.network.heal()
            for each in self._linked:
                self.network.set_links(*each)
            self.note("healed")

    def wait_until_serving(self) -> None:
        """Raises `Violation` if a node does not serve although nothing is broken."""
        self.note("recovery")
        try:
            self.cluster.wait_until_serving(timeout=RECOVERY_SECONDS)
        except LocalClusterError as error:
            raise Violation(f"nothing is broken any more, and still: {error}") from error

    def operator(self) -> NameStore:
        """A client that no fault cuts off."""
        return NameStore(self.cluster.endpoints, timeout=10.0)

    # -- observing ------------------------------------------------------------------------------

    def _observe(self) -> None:
        while not self._ended.wait(_LOOK_SECONDS):
            for node_id, status in self.cluster.statuses().items():
                if (raft := status.require_raft()).role is NodeRole.LEADER:
                    other = self.leaders.setdefault(raft.term, node_id)
                    if other != node_id:
                        self._found.append(f"{other} and {node_id} led in {raft.term}")
            for node_id in self.node_ids:
                brought_down, process = self._brought_down, self.cluster.process(node_id)
                ended = node_id not in self.down and process.pid is None
                if ended and brought_down == self._brought_down:
                    code, tail = process.exit_code, process.log_tail(30)
                    self._found.append(f"{node_id} ended by itself, exit code {code}\n{tail}")
                    return
            self._looked = time.monotonic()
