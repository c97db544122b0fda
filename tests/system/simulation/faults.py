"""Random faults. The plan says how often each kind occurs."""

from collections import Counter
from collections.abc import Callable, Generator
from functools import partial
from itertools import chain, combinations
from typing import Any

from namestore.errors import InvalidRequest
from namestore.server.core.commands import SetTime, encode_command
from namestore.server.engines.raft.admin import Add, AddReplica, AdminRequest, Promote, Remove
from namestore.server.engines.raft.membership import Membership
from tests.system.simulation.clocks import NEAR_MS_MAX
from tests.system.simulation.network import Network
from tests.system.simulation.plan import Plan
from tests.system.simulation.watch import Watch
from tests.system.simulation.world import World


class Faults:
    """Injects the faults of one run. Each kind is a method of the same name; see `plan.KINDS`."""

    def __init__(
        self, world: World, network: Network, hosts: list[Any], plan: Plan, operators: Operators
    ) -> None:
        self.world, self.network, self.hosts, self.plan = world, network, hosts, plan
        self.operators = operators
        self.until = world.now
        self._coming_back = self._leading_twice = False
        if plan.links.lame:
            source, target = world.rng.sample(self.ids, 2)
            network.link(source, target).extra = plan.links.lame

    @property
    def ids(self) -> list[str]:
        """The ids of all machines. Monitors add some."""
        return [host.node_id for host in self.hosts]

    def begin(self) -> None:
        """Injects faults from now on, for the duration that the plan says."""
        self.until = self.world.now + self.plan.span
        for kind, mean in self.plan.every.items():
            self._again(kind, mean)

    def _again(self, kind: str, mean: float) -> None:
        def happen() -> None:
            if self.world.now < self.until:
                self.operators.look_around()
                getattr(self, kind)()
                self._again(kind, mean)

        self.world.after(self.world.rng.expovariate(1 / mean), happen)

    def _any(self) -> Any:
        return self.world.rng.choice(self.hosts)

    def _leader(self) -> Any:
        """Returns the leader of the newest term, or a random node if there is none."""
        leading = [host for host in self.hosts if host.leads]
        return max(leading, key=lambda host: host.term) if leading else self._any()

    # -- processes --------------------------------------------------------------------------

    def kill(self) -> None:
        """Cuts the power of a random node."""
        self._any().strike()

    def kill_leader(self) -> None:
        """Cuts the power of the leader."""
        self._leader().strike()

    def kill_all(self) -> None:
        """Cuts the power of all nodes."""
        self.world.say("-- all lose power")
        for host in self.hosts:
            host.kill()

    def doom(self) -> None:
        """Kills a node at one of its next disk operations."""
        self._any().doom = self.world.rng.randrange(1, 30)

    def pause(self) -> None:
        """Pauses a random node (SIGSTOP)."""
        self._any().pause(self.world.rng.choice([0.3, 1.5, 5.0]))

    def pause_leader(self) -> None:
        """Pauses the leader (SIGSTOP), for about as long as an election takes."""
        self._leader().pause(self.world.rng.choice([0.7, 1.5, 3.0]))

    def transfer(self) -> None:
        """Transfers leadership."""
        for host in self.hosts:
            if host.leads:
                host.hand_over()

    def clock_jump(self) -> None:
        """Sets one wall clock or all, by seconds to years. Or an operator sets the log time."""
        rng = self.world.rng
        if rng.random() < 0.2:
            self._set_time()
            return
        hosts = self.hosts if rng.random() < 0.5 else [self._any()]
        skews = [-3_600_000, -300_000, -2000, 0, 2000, 300_000, NEAR_MS_MAX]
        engines = (host.engine for host in self.hosts if host.running)
        if all(each.clock.runs or each.node_id not in each.membership.voters for each in engines):
            skews += [days * 86_400_000 for days in (-1500, -60, 60, 1500)]
        skew_ms = rng.choice(skews)
        self.world.say(f"-- the clocks of {[host.node_id for host in hosts]} are off by {skew_ms}")
        for host in hosts:
            self.operators.watch.clock_set(host)
            host.skew_ms = skew_ms

    def _set_time(self) -> None:
        """Sets the log time to the world's, unless sign-ups wait for reservations to end."""
        if (host := self._any()).running and not self.plan.lives.signups:
            self.world.say(f"-- an operator sets the time at {host.node_id}")
            command = SetTime(int(self.world.now * 1000), host.state.meta.time_set_ms)
            host.server.replica.propose([encode_command(command)], 2.0, lambda _: None)

    def disk_full(self) -> None:
        """Fills a disk for a while. Writes fail until the process restarts."""
        host, seconds = self._any(), self.world.rng.choice([0.0, 1.0, 5.0])
        self.world.say(f"-- the disk of {host.node_id} is full for {seconds} s")
        host.fill_disk(seconds)

    def kill_voter(self) -> None:
        """Kills a node after it has sent its next vote."""
        self._any().dies_voting = True

    def drain(self) -> None:
        """Drains a random node (SIGTERM)."""
        self._any().drain()
        self.operators.counts["drain"] += 1

    def set_format(self) -> None:
        """Changes `format_max` on one machine or on all, and restarts them one after another."""
        rng = self.world.rng
        hosts = list(self.hosts) if rng.random() < 0.7 else [self._any()]
        format_max = 1 if all(host.format_max == 2 for host in hosts) else 2
        self.world.say(f"-- {[host.node_id for host in hosts]} get format_max = {format_max}")

        def restart(host: Any) -> None:
            if self.world.now < self.until:
                host.restart(gently=rng.random() < 0.5)

        for host in hosts:
            if host.format_max != format_max:
                host.format_max = format_max
                self.world.after(rng.random(), partial(restart, host))

    # -- members and disks ------------------------------------------------------------------

    def grow(self) -> None:
        """Adds a new machine as a member."""
        self.operators.grow()

    def replicate(self) -> None:
        """Adds a new machine as a read replica."""
        self.operators.grow(replica=True)

    def shrink(self) -> None:
        """Removes a member."""
        self.operators.shrink()

    def replace(self) -> None:
        """Wipes a member, which then joins again."""
        self.operators.replace()

    def move(self) -> None:
        """Changes the address of a member."""
        self.operators.move()

    def meddle(self) -> None:
        """Disturbs a node that is being changed, or the leader."""
        busy = [host for host in self.hosts if host.node_id in self.operators.busy]
        if not busy:
            return
        host = self.world.rng.choice([*busy, self._leader()])
        what = self.world.rng.choice(["kill", "doom", "pause", "isolate", "cut", "stall"])
        others = [node_id for node_id in self.ids if node_id != host.node_id]
        other = self.world.rng.choice(others)
        if what == "kill":
            host.strike()
        elif what == "doom":
            host.doom = self.world.rng.randrange(1, 10)
        elif what == "pause":
            host.pause(self.world.rng.choice([0.7, 1.5, 3.0]))
        elif what == "isolate":
            self._split([host.node_id], [0.3, 2.0, 6.0])
        elif what == "cut":
            self._cut(host.node_id, other, [0.3, 2.0, 6.0])
        else:
            self._stall(other, host.node_id)

    def rot(self) -> None:
        """Damages data on a disk, and tells no operator. A majority of the disks stays intact."""
        host = self._any()
        # Not a disk that replaces a lost one: its repair would seem to make the node whole.
        is_whole = host.running and host.node_id not in self.operators.damaged
        if is_whole and host.drive.is_intact and self.operators.may_hurt(host):
            self.operators.hurt(host)
            self.world.say(f"-- the disk of {host.node_id} rots: {host.drive.rot(self.world.rng)}")
            self.operators.counts["rot"] += 1
            if self.world.rng.random() < 0.5:
                host.kill()

    def rot_arrival(self) -> None:
        """Flips a bit of an incoming snapshot on its disk."""
        host = self._any()
        if host.incoming.rot(self.world.rng):
            self.operators.counts["rot_arrival"] += 1
            self.world.say(f"-- what arrives at {host.node_id} rots")

    def empty(self) -> None:
        """Replaces a disk by an empty one, and restarts the node as if nothing had happened."""
        host = self._any()
        if not host.on or not self.operators.may_hurt(host):
            return
        self.operators.hurt(host)
        self.operators.counts["empty"] += 1
        self.world.say(f"-- {host.node_id} loses its disk")
        host.kill()
        host.wipe()
        self.world.after(
            self.world.rng.choice([1.0, 5.0, 20.0]), lambda: self.operators.notice(host)
        )

    def old_copy(self) -> None:
        """Copies a data directory, and later restarts its node on the copy; see `may_forget`."""
        host = self._any()
        if host.running and host.drive.is_intact and not host.disk_fails:
            copy = host.drive.copy(self.world.rng)
            self.world.after(self.world.rng.uniform(0.2, 3.0), lambda: self._go_back(host, copy))

    def lead_twice(self) -> None:
        """Of three nodes, one forgets its vote, and a second leader is elected in the same term."""
        if self._leading_twice or not all(host.running for host in self.hosts):
            return
        self._leading_twice, leader = True, self._leader()
        voter, absent = (host for host in self.hosts if host is not leader)
        copies = {host: host.drive.copy(self.world.rng) for host in (leader, voter)}
        self._split([absent.node_id], [3.5])
        leader.kill()

        def forget() -> None:
            winner, loser = (voter, leader) if voter.leads else (leader, voter)
            self._split([winner.node_id], [3.5])
            self._go_back(loser, copies[loser])

        self.world.after(3.5, forget)

    def _go_back(self, host: Any, copy: Any) -> None:
        operators = self.operators
        is_free = host.node_id not in (*operators.busy, *operators.damaged)
        is_same = host.running and host.drive.incarnation == copy.incarnation
        if self.world.now >= self.until or not (is_free and is_same):
            return
        if not operators.watch.may_forget(host, copy):
            self.world.after(0.1, lambda: self._go_back(host, copy))
            return
        self.world.say(f"-- {host.node_id} gets a copy that ends at {copy.log.durable_last_index}")
        operators.counts["old copies"] += copy.log.durable_last_index < host.log.last_index
        host.kill()
        host.go_back(copy)

    # -- links ------------------------------------------------------------------------------

    def cut(self) -> None:
        """Cuts the link between two nodes, in one direction or both."""
        source, target = self.world.rng.sample(self.ids, 2)
        self.world.say(f"-- cut {source} -> {target}")
        both = self.world.rng.random() < 0.6
        self._cut(source, target, [0.3, 2.0, 6.0], both)

    def flap(self) -> None:
        """Cuts and heals a link several times."""
        source, target = self.world.rng.sample(self.ids, 2)
        for times in range(self.world.rng.randrange(2, 6)):
            self.world.after(0.3 * times, lambda: self.network.cut(source, target))
            self.world.after(0.3 * times + 0.1, lambda: self.network.heal(source, target))

    def isolate(self) -> None:
        """Partitions a minority from the other nodes."""
        count = self.world.rng.randrange(1, len(self.ids) // 2 + 1)
        self._split(self.world.rng.sample(self.ids, count), [0.3, 2.0, 6.0])

    def depose(self) -> None:
        """Partitions the leader and a minority from the majority. Callers can still reach them."""
        leader = self._leader().node_id
        others = [node_id for node_id in self.ids if node_id != leader]
        count = self.world.rng.randrange(len(self.ids) // 2)
        self._split([leader, *self.world.rng.sample(others, count)], [1.0, 1.6, 3.0])

    def _split(self, alone: list[str], seconds: list[float]) -> None:
        self.world.say(f"-- isolate {alone}")
        for one in alone:
            for other in self.ids:
                if other not in alone:
                    self._cut(one, other, seconds, both=True)

    def _cut(self, source: str, target: str, seconds: list[float], both: bool = False) -> None:
        """Cuts a link for a random duration. Overlapping cuts are independent."""
        ways = [(source, target), (target, source)] if both else [(source, target)]
        for way in ways:
            self.network.cut(*way)

        def heal() -> None:
            for way in ways:
                self.network.heal(*way)

        self.world.after(self.world.rng.choice(seconds), heal)

    def stall(self) -> None:
        """Delays all messages of a link in one direction for a while."""
        source, target = self.world.rng.sample(self.ids, 2)
        self._stall(source, target)

    def stall_answers(self) -> None:
        """Delays the messages of some followers to the leader, without closing the connections."""
        leader = self._leader().node_id
        others = [node_id for node_id in self.ids if node_id != leader]
        for follower in self.world.rng.sample(others, self.world.rng.randrange(1, len(others) + 1)):
            self._stall(follower, leader)

    def stall_leader(self) -> None:
        """Delays all messages to and from the leader, for just less than it takes to step down.

        It may be replaced meanwhile, and then receives old answers before it learns of that.
        """
        leader, seconds = self._leader().node_id, self.world.rng.uniform(1.0, 1.15)
        self.world.say(f"-- stall {leader} for {seconds:.2f} s")
        for other in self.ids:
            if other != leader:
                self.network.stall(leader, other, seconds)
                self.network.stall(other, leader, seconds)

    def _stall(self, source: str, target: str) -> None:
        seconds = self.world.rng.choice([0.5, 1.5, 3.0, 6.0])
        self.world.say(f"-- stall {source} -> {target} for {seconds} s")
        self.network.stall(source, target, seconds)

    def comeback(self) -> None:
        """Deposes a leader together with one follower, then makes it leader again.

        Only then does the leader receive that follower's old acknowledgements. The follower itself
        is paused.
        """
        leader, rng = self._leader(), self.world.rng
        if leader is not self.hosts[0]:
            leader.hand_over(self.ids[0])
            return
        if not leader.leads or self._coming_back:
            return
        self._coming_back = True
        follower = rng.choice(self.hosts[1:])
        self._split([leader.node_id, follower.node_id], [2.0 + rng.random()])
        self.network.stall(follower.node_id, leader.node_id, 6.0)
        self.world.after(1.0 + rng.random(), lambda: follower.pause(4.0))
        self._bring_back(leader, follower, leader.term, self.world.now + 5.0)

    def _bring_back(self, leader: Any, follower: Any, term: int, until: float) -> None:
        if leader.leads and leader.term > term:
            self.network.release(follower.node_id, leader.node_id)
        elif self.world.now < until:
            self._leader().hand_over(leader.node_id)
            self.world.after(
                0.005 if leader.leads else 0.05,
                lambda: self._bring_back(leader, follower, term, until),
            )
            return
        self._coming_back = False


# -- operators --------------------------------------------------------------------------------

# The operators of the simulated cluster. They change its members and repair it.
#
# They follow docs/guides step by step, send each request to a random node, and repeat it if it gets
# no answer. They never leave the cluster without a majority of intact disks, although other faults
# may occur at the same time. They wait until all founding nodes have formed the cluster.

# Starts an operation, and calls the given function with the result when it ends.
Wait = Callable[[Callable[[Any], None]], None]
Work = Generator[Wait, Any]

_PATIENCE_S = 6.0
_TASKS_MAX = 3
_MEMBERS_MIN = 2


class Operators:
    """Carries out administrative changes of the cluster.

    Attributes:
        members: The machines that callers know.
        busy: The current task by node id.
        damaged: The nodes whose disks are damaged or lost, or about to be wiped.
        counts: Number of tasks and of their results.
    """

    def __init__(self, world: World, hosts: list[Any], founders: list[Any], watch: Watch) -> None:
        self.world, self.hosts, self.watch = world, hosts, watch
        self.members = list(founders)
        self.busy: dict[str, str] = {}
        self.counts: Counter[str] = Counter()
        self.damaged: set[str] = set()

    # -- starting tasks ---------------------------------------------------------------------

    def look_around(self) -> None:
        """Replaces nodes that know of their damage, as their self-repair does. Called regularly."""
        for host in self.hosts:
            knows = host.ended == "damaged" or (host.running and host.state.known_damage)
            if knows and host.node_id not in self.busy:
                self.replace(host)
            elif host.node_id in self.damaged and self._has_repaired_itself(host):
                self.counts["repaired in place"] += 1
                self.damaged.discard(host.node_id)
            elif host.running and self._needs_new_file(host):
                host.switch_off()
                host.start()

    def _has_repaired_itself(self, host: Any) -> bool:
        was_damaged = host.drive.damaged and host.node_id not in self.busy
        return bool(was_damaged and host.running and host.drive.is_intact)

    def _needs_new_file(self, host: Any) -> bool:
        """Whether a member knows no other present member, and a restart would tell it of one."""
        others, raft = self.watch.book.newest.members - {host.node_id}, host.engine
        unknown = {other for other in others if raft.settings.identity.initial.get(other) is None}
        return (
            bool(unknown & host.file.keys())
            and host.node_id in self.watch.book.newest.members
            and bool(host.raft_node.trust.warnings())
            and others.isdisjoint(raft.peers)
        )

    def grow(self, *, replica: bool = False) -> None:
        """Adds an empty machine."""
        free = [host for host in self.hosts if self._is_free(host) and not host.on]
        if free and self._formed and len(self.busy) < _TASKS_MAX:
            what, work = ("replicate", self._replicate) if replica else ("grow", self._grow)
            self._begin(self.world.rng.choice(free), what, work)

    def shrink(self) -> None:
        """Removes a random member, which may be the leader."""
        host = self._any_member()
        if host is None or len(self._voters()) <= _MEMBERS_MIN:
            return
        if self._bearable(leaving={host.node_id}):
            self._begin(host, "shrink", self._shrink)

    def replace(self, host: Any = None) -> None:
        """Wipes a member's disk. The node then joins again."""
        host = host or self._any_member()
        if host is not None and self._bearable(hurt={host.node_id}):
            self.damaged.add(host.node_id)
            self._begin(host, "replace", self._replace)

    def move(self) -> None:
        """Changes a member's address."""
        host = self._any_member()
        if host is not None and self._bearable(hurt={host.node_id}):
            self._begin(host, "move", self._move)

    def may_hurt(self, host: Any) -> bool:
        """Whether a disk can be damaged without losing the intact majority."""
        free = self._formed and host.node_id not in self.busy
        return free and self._bearable(hurt={host.node_id})

    def hurt(self, host: Any) -> None:
        """Marks a disk as damaged, until it is replaced."""
        self.damaged.add(host.node_id)

    def notice(self, host: Any) -> None:
        """Replaces a node with a lost disk, unless this has happened already."""
        if host.node_id in self.damaged and host.node_id not in self.busy:
            self._begin(host, "replace", self._replace)

    def _is_free(self, host: Any) -> bool:
        return host.node_id not in self.busy and host.node_id not in self.damaged

    def _any_member(self) -> Any:
        voters = self._voters()
        members = self.hosts if self._formed else []
        found = [h for h in members if self._is_free(h) and h.node_id in voters]
        return self.world.rng.choice(found) if found and len(self.busy) < _TASKS_MAX else None

    @property
    def _formed(self) -> bool:
        return self.watch.committed_index > 0

    def _voters(self) -> set[str]:
        return set(self.watch.book.newest.voters)

    def _bearable(self, hurt: set[str] = frozenset(), leaving: set[str] = frozenset()) -> bool:  # type: ignore[assignment]
        """Whether most voters' disks stay intact, whatever becomes of the pending changes."""
        hurt = hurt | self.damaged
        moving = set(self.busy) | leaving
        book = self.watch.book
        for config in (book.newest, *book.in_flight):
            fixed = set(config.voters) - moving
            for some in chain.from_iterable(
                combinations(moving, n) for n in range(len(moving) + 1)
            ):
                voters = fixed | set(some)
                if 2 * len(voters - hurt) <= len(voters):
                    return False
        return True

    # -- running tasks ----------------------------------------------------------------------

    def _begin(self, host: Any, what: str, work: Callable[[Any], Work]) -> None:
        self.world.say(f"-- begin to {what} {host.node_id}")
        self.counts[what] += 1
        self.busy[host.node_id] = what
        steps = work(host)

        def go_on(answer: Any) -> None:
            try:
                wait = steps.send(answer)
            except StopIteration:
                self.world.say(f"-- done with {what} of {host.node_id}")
                del self.busy[host.node_id]
                return
            wait(go_on)

        go_on(None)

    def _sleep(self, seconds_max: float) -> Wait:
        seconds = seconds_max * self.world.rng.random()
        return lambda go_on: self.world.after(seconds, lambda: go_on(None))

    def _ask(self, order: AdminRequest) -> Wait:
        """Sends a request to a random running node. Returns its answer, or None."""
        running = [host for host in self.hosts if host.running and host.node_id != order.node_id]
        host = self.world.rng.choice(running) if running else None
        patience = _PATIENCE_S * self.world.rng.random()

        def wait(go_on: Callable[[Any], None]) -> None:
            heard: list[Any] = []

            def hear(answer: Any) -> None:
                if not heard:
                    heard.append(answer)
                    self.world.say(f"-- {order} of {host and host.node_id}: {_short(answer)}")
                    if answer is not None and not isinstance(answer, Membership):
                        self.counts[answer.REASON] += 1
                    self.world.after(0.001, lambda: go_on(answer))

            self.world.after(patience + 0.5, lambda: hear(None))
            if host is not None:
                host.order(order, patience, hear)

        return wait

    # -- tasks ------------------------------------------------------------------------------

    def _grow(self, host: Any) -> Work:
        self._write_files(host)
        if not host.on:
            if host.disk_id in self.watch.book.once_voters:
                host.wipe()
            host.start()
        yield from self._join(host)

    def _join(self, host: Any) -> Work:
        """Runs `members add` until the node is a voter, or until the operator gives up."""
        self.members.append(host)
        while True:
            answer = yield self._ask(Add(host.node_id, host.address, f"{host.node_id}:2"))
            if isinstance(answer, Membership) and host.node_id in answer.voters:
                self.counts["joined"] += 1
                return
            if isinstance(answer, InvalidRequest):
                # An earlier disk or address with this id is still a member.
                yield from self._leave(host)
            if self.world.rng.random() < 0.05:
                yield from self._leave(host)
                host.switch_off()
                return
            yield self._sleep(2.0)

    def _replicate(self, host: Any) -> Work:
        """Adds a replica, which may lose its disk. Later, it stays, leaves, or is promoted."""
        self._write_files(host)
        self.members.append(host)
        node_id, rng = host.node_id, self.world.rng
        for _ in range(rng.choice([1, 1, 2])):
            host.switch_off()
            host.wipe()
            host.start()
            while not (host.running and host.engine.is_replica):
                answer = yield self._ask(AddReplica(node_id, host.address, f"{node_id}:2"))
                if isinstance(answer, Membership):
                    break
                if isinstance(answer, InvalidRequest) or not host.on:
                    yield from self._leave(host)
                    host.switch_off()
                    return
                yield self._sleep(1.0)
            yield self._sleep(4.0)
        self.counts["replicas"] += 1
        fate = rng.choice(["stays", "leaves", "is promoted"])
        while fate == "is promoted" and host.on:
            answer = yield self._ask(Promote(node_id))
            if isinstance(answer, Membership):
                self.counts["promoted"] += 1
                return
            fate = "leaves" if rng.random() < 0.1 else fate
            yield self._sleep(1.0)
        if fate != "stays":
            yield from self._leave(host)
            host.switch_off()
            host.wipe()

    def _shrink(self, host: Any) -> Work:
        yield from self._leave(host)
        yield self._sleep(8.0)
        if self.world.rng.random() < 0.7:
            host.switch_off()

    def _leave(self, host: Any) -> Work:
        """Runs `members remove` until the node is no longer a member."""
        while True:
            answer = yield self._ask(Remove(host.node_id))
            if isinstance(answer, Membership) and answer.get(host.node_id) is None:
                break
            yield self._sleep(1.0)
        self.counts["left"] += 1
        self.members[:] = [other for other in self.members if other is not host] or self.members

    def _replace(self, host: Any) -> Work:
        """Follows `--wipe-and-rejoin`: remove, wipe, start, join."""
        yield self._sleep(3.0)
        host.switch_off()
        yield from self._leave(host)
        host.wipe()
        host.start()
        self.damaged.discard(host.node_id)
        yield from self._join(host)

    def _move(self, host: Any) -> Work:
        """Changes an address: `members add` informs the other nodes while they run.

        Their configuration files are corrected later, and are only read at the next start.
        """
        host.switch_off()
        ip = host.address.partition(":")[0]
        host.address = f"{ip}:{self.counts['move'] + 10}"
        yield self._sleep(1.0)
        host.file[host.node_id] = host.address
        host.start()
        member = None
        while member is None or member.raft_address != host.address:
            yield self._sleep(2.0)
            answer = yield self._ask(Add(host.node_id, host.address, f"{host.node_id}:2"))
            member = answer.get(host.node_id) if isinstance(answer, Membership) else None
        yield self._sleep(self.world.rng.uniform(0.0, 20.0))
        self._write_files(host)

    def _write_files(self, host: Any) -> None:
        """Updates the configuration files of all nodes, which they read at their next start."""
        host.file = {other.node_id: other.address for other in self.members} | {
            host.node_id: host.address
        }
        for other in self.hosts:
            other.file[host.node_id] = host.address


def _short(answer: Any) -> str:
    if isinstance(answer, Membership):
        return f"members {[(m.node_id, m.voter) for m in answer.members]}"
    return repr(answer)
