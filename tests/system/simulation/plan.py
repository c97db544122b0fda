"""The parameters of a run: size of the cluster, load and faults.

This is swarm testing. A seed first selects a *scene*, which stresses one situation, such as a
leader without followers, late messages, failing snapshots or power cuts. It then draws all
parameters separately, and many of them are "never". A plan can be printed as the few settings that
differ from those of its seed, so one command can replay a reduced failure.
"""

import json
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, is_dataclass, replace
from typing import Any

from namestore.server.engines.raft.settings import Bounds

KINDS = (
    "kill",
    "kill_leader",
    "kill_all",
    "doom",
    "pause",
    "pause_leader",
    "cut",
    "flap",
    "isolate",
    "depose",
    "stall",
    "stall_answers",
    "transfer",
    "clock_jump",
    "disk_full",
    "comeback",
    "kill_voter",
)
# Changes of the members and their disks.
CHANGES = ("grow", "shrink", "replace", "move", "meddle", "replicate")
DAMAGES = ("rot", "rot_arrival", "empty", "old_copy")
ENDS = ("drain",)
# Only for the scenes that name them.
DIRECTED = ("stall_leader", "lead_twice", "set_format")
ALL = (*KINDS, *CHANGES, *DAMAGES, *ENDS, *DIRECTED)


@dataclass(frozen=True)
class LinkFaults:
    """Faults of the links between nodes: probabilities per message, and durations in seconds.

    Attributes:
        slow_chance: A message takes up to `slow_max` longer.
        late_chance: A message arrives a second time, up to `late_max` later.
        reorder: Messages in one direction may overtake each other.
        lame: Additional delay of one direction between two nodes.
        notice_max: Maximum time until a node notices that its connection is broken.
        refusals: Share of the connections to a stopped process that are refused. The others time
            out.
        false_refusals: Share of the failed connections to a running process that seem refused.
    """

    delay_max: float = 0.005
    slow_chance: float = 0.0
    slow_max: float = 0.5
    loss: float = 0.0
    late_chance: float = 0.0
    late_max: float = 0.01
    reorder: bool = False
    lame: float = 0.0
    notice_max: float = 1.0
    refusals: float = 0.0
    false_refusals: float = 0.0


@dataclass(frozen=True)
class LineFaults:
    """Faults between callers and nodes: probabilities per request, and durations in seconds.

    Attributes:
        slow_chance: A request or an answer takes up to `slow_max` longer.
        late_chance: A write arrives a second time, up to `late_max` later.
        break_chance: The connection breaks at a request, which may or may not have arrived.
        silent_every: Mean interval between periods in which a node is unreachable. 0: never.
        lag_max: Maximum delay until a node's event loop runs after it was woken.
        request_timeout: Maximum duration of a call at the node.
        call_timeout: Timeout of calls with the client library.
    """

    delay_max: float = 0.002
    slow_chance: float = 0.0
    slow_max: float = 1.0
    late_chance: float = 0.0
    late_max: float = 2.0
    break_chance: float = 0.0
    silent_every: float = 0.0
    lag_max: float = 0.0005
    request_timeout: float = 5.0
    call_timeout: float = 5.0


@dataclass(frozen=True)
class DiskFaults:
    """Faults of the disks: probabilities per operation, and durations in seconds.

    Attributes:
        cut_short: Probability that a process dies in the middle of a write to its log, that it dies
            while it opens its log, and that the power stays on when it dies. In the last case, the
            next process may read data that the disk does not have yet.
        tail_bytes: Size of the log that is kept in memory. Older entries are read from the disk.
    """

    sync_max: float = 0.003
    stall_chance: float = 0.0
    kill_chance: float = 0.0
    cut_short: float = 0.0
    tail_bytes: int = 32 * 1024 * 1024


@dataclass(frozen=True)
class Lives:
    """Callers that use the whole API, with names of their own. They enable the background work.

    Attributes:
        callers: Number of callers.
        local_parts: Number of local parts that they use in each namespace.
        capitals: Share of the calls that capitalize names, and double their spaces.
        spaces: Whether some local parts have a space.
        policy: Index into `callers_whole.POLICIES` of the first policy. Negative: none.
        policies: Share of the calls that concern policies.
        events: Minimum number of events to keep. 0: not configured.
        watchers: Number of watchers.
        signups: Number of applications that reserve and confirm names, and are killed meanwhile.
        closes: Mean seconds until an operator closes the registry to repair it. 0: never.
        staff: Share of the calls that make exceptions, list by owner, or erase an owner.
        posts: Share of the calls that concern scoped posts, or erase their authors.
    """

    callers: int = 0
    local_parts: int = 4
    capitals: float = 0.0
    spaces: bool = False
    policy: int = -1
    policies: float = 0.0
    events: int = 0
    watchers: int = 0
    signups: int = 0
    closes: float = 0.0
    staff: float = 0.0
    posts: float = 0.0

    @property
    def any(self) -> bool:
        """Whether there are such callers."""
        return self.callers + self.watchers + self.signups > 0


@dataclass(frozen=True)
class Plan:
    """The parameters of one run.

    Attributes:
        size: Number of founding nodes.
        spares: Number of additional machines that can become members.
        span: Duration of the faults in seconds.
        homes: Number of nodes that clients prefer. Client k prefers node k mod homes.
        affinity: Probability that a client calls the node that it prefers.
        registers: Share of registrations. The remaining operations are look-ups.
        releases: Share of releases.
        pause: Maximum time between two operations of a client in seconds.
        calm_pause: The same after the faults, if it is longer.
        client_loss: Probability that a request or an answer is lost.
        gives_up: Probability that a caller accepts "not applied" as the final answer.
        official: Share of the callers that use the client library.
        sessions: Number of clients that these callers share.
        many: Share of their calls with several names.
        crowd: Probability that a caller makes several calls at the same time.
        inbox: Maximum number of messages that a node receives per turn. 0: all.
        wired: Whether the nodes use namestore's own transport over simulated TCP.
        monitors: Number of monitors, which replace lost hosts and scale replicas.
        lies: Probability that their command for hosts fails or lies.
        format_max: The first `format_max` of the machines.
        lower_nodes: Number of machines that begin with `format_max = 1` instead.
        every: Mean interval in seconds by kind of fault. Missing kinds never occur.
    """

    seed: int
    scene: str = "mixed"
    size: int = 3
    spares: int = 0
    span: float = 10.0
    clients: int = 3
    names: int = 3
    homes: int = 3
    affinity: float = 0.0
    registers: float = 0.5
    releases: float = 0.25
    pause: float = 0.2
    calm_pause: float = 0.4
    client_loss: float = 0.0
    gives_up: float = 0.0
    official: float = 0.5
    sessions: int = 1
    many: float = 0.1
    crowd: float = 0.0
    inbox: int = 0
    wired: bool = False
    monitors: int = 0
    lies: float = 0.0
    format_max: int = 2
    lower_nodes: int = 0
    lines: LineFaults = field(default_factory=LineFaults)
    links: LinkFaults = field(default_factory=LinkFaults)
    disk: DiskFaults = field(default_factory=DiskFaults)
    lives: Lives = field(default_factory=Lives)
    bounds: Bounds = field(default_factory=Bounds)
    every: dict[str, float] = field(default_factory=dict)

    @staticmethod
    def draw(seed: int, settings: Mapping[str, Any] | None = None) -> Plan:
        """Returns the plan of a seed, with changed settings; see `changed`.

        If the settings contain a scene, the other parameters are drawn for that scene.
        """
        from tests.system.simulation.scenes import draw  # `scenes` imports this module

        settings = settings or {}
        return draw(seed, settings.get("scene", "")).changed(settings)

    def unchanging(self) -> Plan:
        """Returns the plan without changes of the members and disks."""
        every = {k: v for k, v in self.every.items() if k in KINDS + ENDS + DIRECTED}
        return replace(self, every=every, spares=0, monitors=0)

    def changed(self, settings: Mapping[str, Any]) -> Plan:
        """Changes settings, such as `{"clients": 1, "links.loss": 0, "every.kill": None}`."""
        plan = self
        for path, value in settings.items():
            outer, _, inner = path.partition(".")
            if outer == "every":
                every = {k: v for k, v in plan.every.items() if k != inner}
                plan = replace(plan, every=every if value is None else {**every, inner: value})
            elif inner:
                plan = replace(plan, **{outer: replace(getattr(plan, outer), **{inner: value})})
            else:
                plan = replace(plan, **{outer: value})
        return plan

    def settings(self) -> dict[str, Any]:
        """Returns all settings by path."""
        found: dict[str, Any] = {}
        for each in fields(self):
            value = getattr(self, each.name)
            if is_dataclass(value):
                found |= {f"{each.name}.{f.name}": getattr(value, f.name) for f in fields(value)}
            elif each.name == "every":
                found |= {f"every.{kind}": value.get(kind) for kind in ALL}
            else:
                found[each.name] = value
        return found

    def arguments(self) -> str:
        """Returns the arguments of `replay` that reproduce this plan."""
        drawn = Plan.draw(self.seed, {"scene": self.scene})
        before = drawn.settings() | {"scene": Plan.draw(self.seed).scene}
        changes = {
            path: value
            for path, value in self.settings().items()
            if value != before[path] and not path.startswith("every.")
        } | self._other_faults(drawn)
        sets = [f"--set {shlex.quote(f'{k}={json.dumps(v)}')}" for k, v in changes.items()]
        return " ".join([str(self.seed), *sets])

    def _other_faults(self, drawn: Plan) -> dict[str, float | None]:
        """Returns the changes that reproduce `every` and its order, which affects the run."""
        gone = {f"every.{kind}": None for kind in drawn.every if kind not in self.every}
        mine = list(self.every.items())
        left = [(kind, mean) for kind, mean in drawn.every.items() if kind in self.every]
        pairs = enumerate(zip(left, mine, strict=False))
        same = next((n for n, (old, new) in pairs if old != new), len(left))
        # A changed setting moves to the end.
        return gone | {f"every.{kind}": mean for kind, mean in mine[same:]}
