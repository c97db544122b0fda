"""Monitors with their real decisions (`cli/monitor/plan.py`), and the hosts that they manage.

Hosts are lost for good, some in the middle of a repair. The load changes, and monitors restart,
miss statuses and act late. Their command for hosts fails, hangs and lies. Checked: every voter is
replaced by exactly one, a majority of the voters always has its hosts, and the cluster is whole and
without unused hosts at the end.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any

from namestore.cli.monitor.hosts import HostsFailed
from namestore.cli.monitor.plan import Action, Host, ObservedCluster, Planner, Verb, leader_in
from namestore.cli.monitor.settings import MonitorSettings, Replicas
from namestore.client.values.cluster import NodeStatus, status_from
from namestore.errors import InvalidRequest, NamestoreError, OutcomeUnknown
from namestore.server.config import seat_of
from namestore.server.engines.interface import MemberInfo
from namestore.v1.cluster_pb2 import StatusRequest
from tests.system.simulation.faults import Operators
from tests.system.simulation.lines import Lines
from tests.system.simulation.machine import Machine
from tests.system.simulation.plan import Plan
from tests.system.simulation.watch import Config, Violation

# So short that ordinary partitions and restarts also look like deaths.
_SETTINGS = MonitorSettings(
    leader_regions=("west",),
    dead_after=1.5,
    stable_for=0.4,
    hosts=("simulated",),
    replicas={"east": Replicas(0, 1)},
    busy_for=2.0,
    idle_for=2.0,
    replace_every=1.0,
)
_LOOK_EVERY_S = 0.25
_TIMEOUT_S = 1.5
_LATE_S_MAX = 4.0
_TROUBLE_EVERY_S = 1.5

Done = Callable[[Host | NamestoreError | None], None]


def check_seats(founders: Iterable[str], config: Config, left_for_repair: set[str]) -> None:
    """Raises `Violation` if a seat is gone or has two voters, or if monitors have emptied two.

    A voter that has left for a repair has emptied its own seat. Say that n5 has, and n1 is dead.
    Removing n1 is then right: it raises the failures that the cluster tolerates from none to one.
    """
    seats = {seat_of(node_id)[0] for node_id in founders}
    filled = {seat_of(node_id)[0] for node_id in config.voters}
    vacant = {seat_of(node_id)[0] for node_id in config.vacant}
    emptied_by_monitors = set(config.vacant) - left_for_repair
    if seats - filled - vacant or len(filled) < len(config.voters) or len(emptied_by_monitors) > 1:
        raise Violation("each voter is replaced by one", f"the members are {config}")


class Monitors:
    """The monitors of a run. Without any in the plan, this does nothing.

    Attributes:
        undone: What is left to do after the faults have ended. Empty: nothing.
    """

    def __init__(self, lines: Lines, hosts: list[Any], operators: Operators, plan: Plan) -> None:
        self.world, self.lines, self.hosts, self.plan = operators.world, lines, hosts, plan
        self.operators, self.book = operators, operators.watch.book
        self.undone = "the monitors have not looked yet" if plan.monitors else ""
        self._planners = [Planner(_SETTINGS) for _ in range(plan.monitors)]
        self._regions = {host.node_id: "east" for host in hosts} | {"n2": "west"}
        # The hosts that exist, and those among them that will never run again.
        self._existing = {host.node_id: host for host in hosts}
        self._lost: set[str] = set()
        self._left_for_repair: set[str] = set()
        self._busy = 0.0
        self._is_calm = False
        self._checked = 1
        # Removals and promotions so far. Copies of them arrive much later.
        self._requests: list[Action] = []

    def begin(self) -> None:
        """Starts the monitors and their faults."""
        for number in range(self.plan.monitors):
            self._look(number)
        if self.plan.monitors:
            self._trouble()

    def calm(self) -> None:
        """Repairs the command for hosts. The monitors must recover without a restart."""
        self._is_calm, self._busy = True, 0.0

    # -- faults -----------------------------------------------------------------------------

    def _chance(self, probability: float) -> bool:
        return not self._is_calm and self.world.chance(probability)

    def _trouble(self) -> None:
        if self._is_calm:
            return
        rng = self.world.rng
        kind = rng.choice(["lose", "lose", "freeze", "restart", "load"])
        host = rng.choice(list(self._existing.values()))
        if kind == "lose" and self._may_lose(host.node_id):
            self.world.say(f"-- {host.node_id} is lost for good")
            self._lost.add(host.node_id)
            host.switch_off()
            if self.world.chance(0.5):
                self._leave_for_repair(host.node_id)
        elif kind == "freeze" and host.running:  # it returns during its replacement
            host.switch_off()
            self.world.after(rng.uniform(1.5, 4.0), lambda: self._start(host))
        elif kind == "restart":
            self._planners[rng.randrange(len(self._planners))] = Planner(_SETTINGS)
        elif kind == "load":
            self._busy = 1.0 - self._busy
        self.world.after(rng.expovariate(1 / _TROUBLE_EVERY_S), self._trouble)

    def _leave_for_repair(self, node_id: str) -> None:
        """Sends the last request of a node that has begun to repair itself."""
        for leader in (host for host in self.hosts if host.running and host.engine.is_leader):
            if node_id in leader.engine.membership.voters:
                self.operators.counts["lost during a repair"] += 1
                self._left_for_repair.add(node_id)
                leader.server.replica.remove_member(
                    node_id, _TIMEOUT_S, lambda _: None, keep_seat=True
                )

    def _may_lose(self, node_id: str) -> bool:
        """Whether the host has no vote, or is the first voter that a whole cluster loses."""
        configs = self.book.newest, *self.book.in_flight
        if not any(node_id in config.voters for config in configs):
            return True
        seats = [Counter(seat_of(each)[0] for each in config.members) for config in configs]
        return self.book.newest.index > 0 and all(
            len(config.voters) == self.plan.size
            and self._intact().issuperset(config.voters)
            and max(members.values()) == 1
            for config, members in zip(configs, seats, strict=True)
        )

    def _intact(self) -> set[str]:
        return self._existing.keys() - self._lost

    def _start(self, host: Machine) -> None:
        if host.node_id in self._intact() and not host.on:
            host.start()

    # -- one monitor ------------------------------------------------------------------------

    def _look(self, number: int) -> None:
        world, planner = self.world, self._planners[number]
        self._check()
        if not self.undone:
            return
        statuses = {h.node_id: self._status(h) for h in self.hosts if self._answers(h)}
        step = planner.decide(ObservedCluster(world.now, statuses, self._list()))
        if isinstance(step, str):
            world.after(_LOOK_EVERY_S, lambda: self._look(number))
            return
        world.say(f"-- monitor {number}: {step.verb.value} {step.node_id}: {step.reason}")
        leader = next(h for h in self.hosts if h.node_id == leader_in(statuses).node_id)
        if step.verb in (Verb.REMOVE, Verb.PROMOTE):
            self._requests.append(step)
        if self._requests and self._chance(0.5):
            echo = world.rng.choice(self._requests)
            world.after(world.rng.random(), lambda: self._carry_out(echo, leader, lambda _: None))
        ended: list[object] = []

        def done(result: Host | NamestoreError | None) -> None:
            if ended:
                return
            ended.append(result)
            world.say(f"-- monitor {number}: {step.verb.value} {step.node_id}: {result!r}")
            if not isinstance(result, NamestoreError):
                self.operators.counts[f"monitor: {step.verb.value}"] += 1
            planner.record(step, result, world.now)
            if not is_command:
                look_soon()

        def look_soon() -> None:
            world.after(_LOOK_EVERY_S * world.rng.random(), lambda: self._look(number))

        # The monitor keeps looking while its command for hosts runs.
        if is_command := step.verb in (Verb.CREATE, Verb.DESTROY):
            planner.begin(step)
            look_soon()
        late = _LATE_S_MAX * world.rng.random() if self._chance(0.2) else 0.0
        world.after(late, lambda: self._carry_out(step, leader, done))
        # The monitor may give up before its request arrives.
        world.after(_TIMEOUT_S + 0.5, lambda: done(OutcomeUnknown("no answer")))

    def _answers(self, host: Machine) -> bool:
        return host.running and host.paused_until <= self.world.now and not self._chance(0.02)

    def _status(self, host: Machine) -> NodeStatus:
        try:
            host.server.node.status(StatusRequest(), 1.0).send(None)
        except StopIteration as returned:
            region = self._regions[host.node_id]
            return replace(status_from(returned.value), region=region, busy=self._busy)
        raise AssertionError("Status waits")

    def _carry_out(self, action: Action, leader: Machine, done: Done) -> None:
        """Follows `Monitor._carry_out`."""
        node_id, host = action.node_id, action.host
        if not self.undone or not leader.running:
            return
        engine = leader.server.replica
        members = [MemberInfo(m.node_id, "", "", m.voter, m.replica) for m in action.members]

        def answered(answer: object) -> None:
            if isinstance(answer, NamestoreError):
                done(answer)
            elif action.verb is Verb.DESTROY:
                self.world.after(0.01, lambda: done(self._destroy(node_id)))
            else:
                done(None)

        if action.verb is Verb.CREATE:
            done(self._create(action))
        elif action.verb is Verb.TRANSFER:
            engine.transfer_leadership(node_id, _TIMEOUT_S, answered)
        elif action.verb is Verb.ADD:
            if any(m.raft_address == host.raft for m in action.members if m.node_id != node_id):
                done(InvalidRequest("the address of another member"))  # as the rpc answers
                return
            member = MemberInfo(node_id, host.raft, host.grpc, voter=False, replica=True)
            engine.add_member(member, _TIMEOUT_S, answered)
        elif action.verb is Verb.PROMOTE:
            engine.promote_member(node_id, _TIMEOUT_S, answered, members)
        else:
            silent_ms = int(action.if_silent_for * 1000)
            engine.remove_member(node_id, _TIMEOUT_S, answered, members, silent_ms, keep_seat=True)

    # -- the command for hosts --------------------------------------------------------------

    def _host(self, host: Machine) -> Host:
        return Host(host.node_id, self._regions[host.node_id], host.address, f"{host.node_id}:2")

    def _list(self) -> dict[str, Host]:
        lies = self._chance(self.plan.lies)
        listed = (
            [h for h in self.hosts if self.world.chance(0.5)] if lies else self._existing.values()
        )
        return {host.node_id: self._host(host) for host in listed}

    def _create(self, action: Action) -> Host | NamestoreError:
        node_id, lies = action.node_id, ["fails", "fails late", "is dead", "misnames"]
        lie = self.world.rng.choice(lies) if self._chance(self.plan.lies) else ""
        if lie == "fails":
            return HostsFailed(lie)
        if node_id not in self._existing:
            host = self._existing[node_id] = self._new_machine(node_id)
            host.file = {m.node_id: m.raft_address for m in action.members}
            host.file[node_id] = host.address
            self._regions[node_id] = action.host.region
            if lie == "is dead":
                self._lost.add(node_id)
        self._start(self._existing[node_id])
        created = self._host(self._existing[node_id])
        if lie == "misnames":
            return created._replace(raft=self.world.rng.choice(self.hosts).address)
        return HostsFailed(lie) if lie == "fails late" else created

    def _new_machine(self, node_id: str) -> Machine:
        host = next((host for host in self.hosts if host.node_id == node_id), None)
        if host is None:
            first = self.hosts[0]
            host = Machine(self.world, first.network, node_id, self.plan, first.watch)
            host.is_founder = False
            self.hosts.append(host)
        else:
            host.wipe()
        host.disk = self.hosts[0].disk
        self.lines.hosts[node_id] = host
        self.operators.members.append(host)
        return host

    def _destroy(self, node_id: str) -> NamestoreError | None:
        if self._chance(self.plan.lies):
            return self.world.rng.choice([None, HostsFailed("fails")])
        host = self._existing.pop(node_id, None)
        if host is not None:
            if node_id in self.book.newest.voters:
                raise Violation("only former members are destroyed", f"{node_id} votes")
            host.switch_off()
            self._lost.discard(node_id)
            self.operators.members.remove(host)
            # The clients' endpoint now leads to another node, as a name in the DNS would.
            heir = self._existing[max(self.book.newest.voters)]
            self.lines.hosts |= {name: heir for name, at in self.lines.hosts.items() if at is host}
        return None

    # -- checks -----------------------------------------------------------------------------

    def _check(self) -> None:
        for config in self.book.committed[self._checked :]:
            check_seats(self.book.committed[0].voters, config, self._left_for_repair)
        self._checked = len(self.book.committed)
        newest = self.book.newest
        if 2 * len(self._intact() & newest.voters.keys()) <= len(newest.voters):
            raise Violation("monitors keep the majority", f"{newest} without {self._lost}")
        if self._is_calm and self.undone:
            are_whole = len(newest.voters) == self.plan.size and not self._lost
            if are_whole and self._existing.keys() == newest.members == newest.voters.keys():
                self.undone = "" if self._is_settled() else "a change is in progress"
            else:
                self.undone = f"{newest} on {list(self._existing)}, of which {self._lost} are lost"

    def _is_settled(self) -> bool:
        newest = self.book.newest
        return all(
            host.running and self.book.in_force(host.log) == newest
            for host in self._existing.values()
        )
