"""The faults, and when they happen.

A fault is a context manager that breaks something at the start of its block and repairs it at the
end. The seed determines the order of the faults, but not the reactions of the nodes. Each round
contains every fault.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path
from random import Random

from namestore import NameStore
from namestore.errors import NamestoreError
from tests.support.linearizability import Violation
from tests.system.torture.network import CALLERS, CUT, Link
from tests.system.torture.stage import RECOVERY_SECONDS, Stage

_HOUR = 3_600.0
# Outcomes are remembered for 24 hours of log time, which follows the clocks of a majority. Steps in
# both directions must stay below that, or a late retry would rightly be a new request.
_CLOCK_STEP_MAX = 11 * _HOUR
_REPLACED_SECONDS = 180.0

Act = Callable[[Stage, Random], AbstractContextManager[None]]
Pairs = list[tuple[str, str]]


@dataclass(frozen=True)
class Fault:
    """A kind of fault.

    Attributes:
        group: Two faults of the same group never overlap.
        weight: Number of times in each round.
        alone: No other fault overlaps, and all nodes serve at its start.
        timed: The fault itself determines its duration.
    """

    act: Act
    group: str
    weight: int = 1
    alone: bool = False
    timed: bool = False


FAULTS: list[Fault] = []


def fault(group: str, **options: int) -> Callable[[Callable[[Stage, Random], Iterator[None]]], Act]:
    """Registers a generator function as a fault."""

    def register(function: Callable[[Stage, Random], Iterator[None]]) -> Act:
        act = contextmanager(function)
        FAULTS.append(Fault(act, group, **options))  # type: ignore[arg-type]
        return act

    return register


def play(stage: Stage, seed: int, until: float, check: Callable[[], None]) -> int:
    """Plays episodes until that moment of the monotonic clock. Returns how many.

    Raises:
        Violation: The nodes do not recover, or `check` found something.
    """
    number = 0
    while True:
        order = [fault for fault in FAULTS for _ in range(fault.weight)]
        Random(f"{seed}/round/{number}").shuffle(order)
        for first in order:
            random = Random(f"{seed}/episode/{number}")
            time.sleep(random.uniform(0.3, 2.5))
            if time.monotonic() >= until:
                stage.wait_until_serving()
                check()
                return number
            _play_episode(stage, random, first)
            check()
            number += 1


def _play_episode(stage: Stage, random: Random, first: Fault) -> None:
    faults = [first]
    if first.alone:
        stage.wait_until_serving()
    elif random.random() < 0.4:
        others = [each for each in FAULTS if each.group != first.group and not each.alone]
        faults.append(random.choice(others))
    with ExitStack() as broken:
        for each in sorted(faults, key=lambda each: each.timed):
            stage.note("fault", getattr(each.act, "__name__", each.group))
            broken.enter_context(each.act(stage, random))
        if not all(each.timed for each in faults):
            time.sleep(random.uniform(0.8, 7.0))
    if random.random() < 0.7:
        stage.wait_until_serving()


# -- processes ----------------------------------------------------------------------------------


@fault("process", weight=4)
def kill_leader(stage: Stage, random: Random) -> Iterator[None]:
    node = stage.leader(random)
    stage.kill(node)
    yield
    stage.bring_back(node)


@fault("process", weight=2)
def kill_node(stage: Stage, random: Random) -> Iterator[None]:
    node = stage.any_node(random)
    stage.kill(node)
    yield
    stage.bring_back(node)


@fault("process")
def kill_successor(stage: Stage, random: Random) -> Iterator[None]:
    """The leader, and soon after it the next one."""
    first = stage.leader(random)
    stage.kill(first)
    time.sleep(random.uniform(0.3, 2.5))
    stage.bring_back(first)
    second = stage.leader(random)
    stage.kill(second)
    yield
    stage.bring_back(second)


@fault("process")
def kill_all(stage: Stage, random: Random) -> Iterator[None]:
    """At the same moment, as in a power failure. They return in any order."""
    order = random.sample(stage.node_ids, len(stage.node_ids))
    for node in order:
        stage.bring_down(node)
    for node in order:
        stage.kill(node)
    yield
    for node in order:
        stage.bring_back(node)
        time.sleep(random.choice((0.0, random.uniform(0.0, 1.5))))


@fault("process", timed=True)
def kill_repeatedly(stage: Stage, random: Random) -> Iterator[None]:
    """One node, again while it starts."""
    node = stage.any_node(random)
    for _ in range(random.randint(2, 5)):
        stage.kill(node)
        stage.bring_back(node)
        time.sleep(random.uniform(0.1, 2.0))
    yield


@fault("process", weight=3)
def pause(stage: Stage, random: Random) -> Iterator[None]:
    """The leader, any node, or a majority."""
    majority = random.sample(stage.node_ids, len(stage.node_ids) // 2 + 1)
    choices = ([stage.leader(random)], [stage.any_node(random)], majority)
    with stage.paused(random.choice(choices)):
        yield


@fault("process", timed=True)
def short_pauses(stage: Stage, random: Random) -> Iterator[None]:
    """Pauses the leader for less than an election timeout."""
    for _ in range(random.randint(3, 8)):
        with stage.paused([stage.leader(random)]):
            time.sleep(random.uniform(0.05, 0.5))
        time.sleep(random.uniform(0.05, 0.6))
    yield


@fault("process", timed=True)
def rolling_restart(stage: Stage, random: Random) -> Iterator[None]:
    """Restarts all nodes, as for an upgrade, but with too little time between them."""
    for node in random.sample(stage.node_ids, len(stage.node_ids)):
        stage.stop(node)
        stage.bring_back(node)
        time.sleep(random.uniform(0.5, 4.0))
    yield


# -- networks -----------------------------------------------------------------------------------


def _between(some: Sequence[str], rest: Sequence[str]) -> Pairs:
    """Both directions between two groups."""
    return [pair for a in some for b in rest for pair in ((a, b), (b, a))]


@fault("network", timed=True)
def reconnects(stage: Stage, random: Random) -> Iterator[None]:
    """Interrupts the links of a node for short times."""
    node = random.choice((stage.leader(random), stage.any_node(random)))
    for _ in range(random.randint(4, 12)):
        with stage.linked(_between([node], stage.others(node)), CUT):
            time.sleep(random.uniform(0.02, 0.4))
        time.sleep(random.uniform(0.02, 0.4))
    yield


@fault("network", weight=2)
def isolation(stage: Stage, random: Random) -> Iterator[None]:
    """A node is cut off from the others, and perhaps from callers."""
    node = random.choice((stage.leader(random), stage.any_node(random)))
    callers = random.choice(((), CALLERS[:1], CALLERS))
    with stage.linked(_between([node], [*stage.others(node), *callers]), CUT):
        yield


@fault("network", weight=2)
def partition(stage: Stage, random: Random) -> Iterator[None]:
    """A minority and a majority, each with callers; or two halves that share one node."""
    nodes = random.sample(stage.node_ids, len(stage.node_ids))
    half = len(nodes) // 2
    if random.random() < 0.5:
        pairs = _between(nodes[1 : half + 1], nodes[half + 1 :])
    else:
        both = _between([*nodes[:half], CALLERS[0]], [*nodes[half:], CALLERS[1]])
        pairs = [pair for pair in both if not set(pair) <= set(CALLERS)]
    with stage.linked(pairs, CUT):
        yield


@fault("network", weight=2)
def one_way(stage: Stage, random: Random) -> Iterator[None]:
    """Some links work in one direction only, or the leader cannot send, or cannot receive."""
    leader, every = stage.leader(random), list(permutations(stage.node_ids, 2))
    choices = (
        random.sample(every, random.randint(1, len(every) // 2)),
        [(leader, node) for node in stage.others(leader)],
        [(node, leader) for node in stage.others(leader)],
    )
    with stage.linked(random.choice(choices), CUT):
        yield


@fault("network")
def callers_cut_off(stage: Stage, random: Random) -> Iterator[None]:
    """Some callers reach only some nodes."""
    unreached = random.sample(stage.node_ids, random.randint(1, len(stage.node_ids) - 1))
    with stage.linked(_between([random.choice(CALLERS)], unreached), CUT):
        yield


@fault("network", weight=2)
def bad_links(stage: Stage, random: Random) -> Iterator[None]:
    """Packets are late, lost, doubled and out of order."""
    delay = random.choice((0.0, 0.005, 0.03, 0.1, 0.25))
    link = Link(
        loss=random.choice((0.0, 0.01, 0.05, 0.3)),
        delay=delay,
        jitter=delay * random.random(),
        reorder=random.choice((0.0, 0.1, 0.3)),
        duplicate=random.choice((0.0, 0.05, 0.2)),
    )
    between_nodes = list(permutations(stage.node_ids, 2))
    with_callers = [*between_nodes, *_between(stage.node_ids, CALLERS)]
    with stage.linked(random.choice((between_nodes, with_callers)), link):
        yield


# -- disks, clocks and members --------------------------------------------------------------------


@fault("process")
def full_disk(stage: Stage, random: Random) -> Iterator[None]:
    """Fills a node's disk, then frees it and restarts the node."""
    node = random.choice((stage.leader(random), stage.any_node(random)))
    ballast = stage.cluster.config.node(node).data_dir / "ballast"
    stage.bring_down(node)
    stage.note("disk full", node)
    _fill(ballast)
    yield
    stage.cluster.process(node).wait_gone(10.0)
    ballast.unlink()
    stage.stop(node)
    stage.bring_back(node)


def _fill(path: Path) -> None:
    with path.open("wb", buffering=0) as file:
        for size in (1 << 20, 1 << 12, 1):
            try:
                while file.write(bytes(size)) == size:
                    pass
            except OSError:
                continue


@fault("clock", weight=2)
def clock_steps(stage: Stage, random: Random) -> Iterator[None]:
    """The wall clocks of some nodes jump, and some of them back."""
    nodes = random.sample(stage.node_ids, random.randint(1, len(stage.node_ids)))
    for node in nodes:
        seconds = random.uniform(-1, 1) * random.choice((1.0, 60.0, _HOUR, _CLOCK_STEP_MAX))
        stage.note("clock", node, seconds)
        stage.network.move_clock(node, seconds)
    yield
    stage.network.move_clock(nodes[0], 0.0)


@fault("members", timed=True)
def transfer(stage: Stage, random: Random) -> Iterator[None]:
    """Transfers leadership. During other faults, this may fail."""
    with stage.operator() as store:
        for _ in range(random.randint(1, 3)):
            try:
                store.cluster.transfer_leadership(stage.any_node(random), timeout=5.0)
            except NamestoreError as error:
                stage.note("not transferred:", error.message)
            time.sleep(random.uniform(0.1, 1.0))
    yield


@fault("members", alone=True)
def remove_and_add(stage: Stage, random: Random) -> Iterator[None]:
    """A removed member stops, and is added again with its old data."""
    node = stage.any_node(random)
    own = stage.cluster.config.node(node)
    stage.bring_down(node)
    with stage.operator() as store:
        stage.note("remove", node)
        _insist(store, lambda: store.cluster.remove_member(node, timeout=10), node, member=False)
        if not stage.cluster.process(node).wait_gone(RECOVERY_SECONDS):
            raise Violation(f"{node} was removed and still runs")
        yield
        stage.bring_back(node)
        stage.note("add", node)
        _insist(store, lambda: store.cluster.add_member(node, own.raft, own.grpc, timeout=10), node)


def _insist(
    store: NameStore, change: Callable[[], object], node: str, *, member: bool = True
) -> None:
    """Repeats a change, which names the wanted state, until it is done."""
    deadline = time.monotonic() + RECOVERY_SECONDS
    while True:
        try:
            change()
            if member is (node in [each.node_id for each in store.cluster.members() if each.voter]):
                return
            problem = "no effect"
        except NamestoreError as error:
            problem = error.message
        if time.monotonic() > deadline:
            raise Violation(f"members cannot be changed: {problem}")
        time.sleep(0.5)


@fault("members", alone=True, timed=True)
def replace(stage: Stage, random: Random) -> Iterator[None]:
    """A node loses its disk, or distrusts it, and rejoins as a new member."""
    node = stage.any_node(random)
    stage.kill(node)
    if random.random() < 0.7:
        stage.cluster.new_disk(node)
    deadline = time.monotonic() + _REPLACED_SECONDS
    while True:
        stage.note("rejoin", node)
        process = stage.cluster.new_process(node, "--wipe-and-rejoin", "--yes")
        process.start()
        while process.pid is not None and time.monotonic() < deadline:
            status = stage.cluster.statuses().get(node)
            if status is not None and status.serving:
                stage.down.discard(node)
                yield
                return
            time.sleep(0.2)
        if time.monotonic() > deadline:
            raise Violation(f"{node} cannot rejoin:\n{process.log_tail(30)}")
