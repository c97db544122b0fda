"""Callers that register, release and look up names, and record the answers.

A `RawCaller` sends requests to nodes over lines that lose messages. If it gets no answer, it
retries with the same request_id, at the same node or another one. Some callers prefer one node, and
therefore continue to call it while it is partitioned from its peers. An `OfficialCaller` uses the
client library on simulated time.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from random import Random
from typing import Any

from namestore.client.async_client import NameStore
from namestore.client.batches import member_ids, part_request_id
from namestore.client.dispatcher import Dispatcher
from namestore.client.values.names import (
    Granted,
    LookupResult,
    NameRecord,
    NotGranted,
    RegisterResult,
)
from namestore.errors import NamestoreError, OutcomeUnknown, Unavailable
from tests.support.history import Ask, Operation, Said
from tests.system.simulation.lines import Lines, SimNetwork
from tests.system.simulation.machine import Machine
from tests.system.simulation.plan import Plan
from tests.system.simulation.wire import Fields, refused
from tests.system.simulation.world import SimulatedLoop, World


class Caller:
    """A caller that runs one operation at a time, which `_next` starts.

    Attributes:
        record: All operations with their answers.
        denied: request_ids of operations that were reported as not applied.
        stopped: Starts no more operations.
        idle: No operation is in progress.
        served: Number of answered operations.
        pause: Maximum time between two operations in seconds.
    """

    def __init__(self, world: World, plan: Plan, number: int, rng: Random | None = None) -> None:
        self.world, self.plan, self.number = world, plan, number
        self.record: list[Operation] = []
        self.denied: set[str] = set()
        self.stopped = False
        self.idle = True
        self.served = 0
        self.pause = plan.pause
        self._rng = rng or Random(world.rng.getrandbits(64))

    def begin(self) -> None:
        """Starts the next operation after a random pause."""
        self.idle = True
        self.world.after(self.pause * self._rng.random(), self._next)

    def _next(self) -> None:
        raise NotImplementedError


class RawCaller(Caller):
    """Sends requests without the client library."""

    def __init__(
        self, world: World, lines: Lines, hosts: list[Any], plan: Plan, number: int
    ) -> None:
        super().__init__(world, plan, number, world.rng)
        self.lines, self.hosts = lines, hosts
        self.home: Machine = hosts[number % plan.homes]
        self._in_doubt = False  # an earlier attempt of this operation may have been applied

    def _next(self) -> None:
        if self.stopped:
            return
        rng, plan, world = self.world.rng, self.plan, self.world
        draw = rng.random() - plan.registers
        ask = Ask.REGISTER if draw < 0 else Ask.RELEASE if draw < plan.releases else Ask.LOOKUP
        name = f"user:{rng.randrange(plan.names)}"
        owner = f"c{self.number}" if rng.random() < 0.5 else "shared"
        request_id = f"{rng.getrandbits(64):016x}"
        if ask is Ask.LOOKUP:
            owner = request_id = ""
        self.record.append(Operation(str(self.number), ask, name, owner, request_id, world.now))
        self.idle = self._in_doubt = False
        self._attempt(world.now + 3.0 + 5 * rng.random())

    def _attempt(self, give_up_at: float) -> None:
        """Calls a node. The first event, an answer or a timeout, decides what happens next."""
        world, lines, plan, rng = self.world, self.lines, self.plan, self.world.rng
        heard = [False]
        operation = self.record[-1]

        def silence() -> None:
            if not heard[0]:
                heard[0] = self._in_doubt = True
                self._again(give_up_at)

        def hear(answer: Any) -> None:
            if not heard[0]:
                heard[0] = True
                if not self._understood(answer):
                    world.after(0.02 + 0.2 * rng.random(), lambda: self._again(give_up_at))

        def answered(answer: Any) -> None:
            if not lines.loses(host.node_id):
                world.after(lines.delay(), lambda: hear(answer))

        at_home = self.home in self.hosts and world.chance(plan.affinity)
        host = self.home if at_home else rng.choice(self.hosts)
        world.after(0.5 + 1.5 * rng.random(), silence)
        if not lines.loses(host.node_id):
            world.after(lines.delay(), lambda: self._reach(host, operation, answered))
        if operation.request_id and world.chance(lines.faults.late_chance):
            self._repeat(host, operation)

    def _repeat(self, host: Machine, operation: Operation) -> None:
        """Delivers the request a second time, later."""
        lines, world = self.lines, self.world
        note = lines.echo([operation])

        def heard(answer: Any) -> None:
            note([answer if isinstance(answer, dict) else refused(answer)])

        late = lines.faults.late_max * world.rng.random()
        world.after(late, lambda: self._reach(host, operation, heard))

    def _again(self, give_up_at: float) -> None:
        if self.world.now >= give_up_at:
            self.begin()
        else:
            self._attempt(give_up_at)

    def _reach(self, host: Machine, operation: Operation, answered: Any) -> None:
        """Delivers the request. A paused process receives it when it resumes."""
        if not host.running:
            return
        if self.world.now < host.paused_until:
            self.world.at(host.paused_until, lambda: self._reach(host, operation, answered))
            return
        host.ask(operation, 0.3 + self.world.rng.random(), answered)

    def _understood(self, answer: Any) -> bool:
        """Records the answer. Returns False if the operation must be retried."""
        if isinstance(answer, OutcomeUnknown):
            self._in_doubt = True
            return False
        if isinstance(answer, Unavailable):
            if self._in_doubt or not self.world.chance(self.plan.gives_up):
                return False
            answer = {"said": Said.NOT_DONE}
            if self.record[-1].request_id:
                self.denied.add(self.record[-1].request_id)
        elif isinstance(answer, NamestoreError):
            raise answer
        self.record[-1] = replace(self.record[-1], returned=self.world.now, **answer)
        self.served += self.record[-1].answered
        self.begin()
        return True


# -- callers with the client library ----------------------------------------------------------

# Callers that use the asyncio client library on simulated time.
#
# Each client has its own event loop and simulated connections. Several callers can share a client,
# like the tasks of an application. The record contains what the library returned or raised.

_MANY_MAX = 4
_LEAVES, _LEAVES_WITHIN_S = 0.1, 0.02  # share of concurrent calls that are cancelled, and when
_ASKS_AGAIN = 0.5  # share of unknown outcomes that are retried with the same request_id
_LAG_MAX_S = 0.0003

Done = Callable[[Any], None]

_clients: list[Client] = []


@contextmanager
def clients_forgotten() -> Iterator[None]:
    """Frees the clients after a run. Open clients would otherwise stay until the process ends."""
    try:
        yield
    finally:
        for client in _clients:
            client.names._dispatcher._channels.clear()
        _clients.clear()


class Client:
    """A client in a simulated process of its own.

    Args:
        names: Creates the client.

    Attributes:
        network: The client's connections.
        names: The client.
    """

    def __init__(
        self,
        world: World,
        network: SimNetwork,
        names: Callable[[SimNetwork], NameStore],
    ) -> None:
        self.network, self.names = network, names(network)
        _clients.append(self)
        self._world = world
        self._loop = SimulatedLoop(world, lambda: world.now, lambda: 0.0, _LAG_MAX_S)

    def run(self, call: Callable[[], Coroutine[Any, Any, Any]], done: Done) -> Callable[[], None]:
        """Runs a coroutine function. `done` gets the result, or the error that it raised.

        Returns:
            A function that cancels the call. `done` then gets `OutcomeUnknown`.
        """
        tasks: list[asyncio.Task[Any]] = []

        def ended(task: asyncio.Task[Any]) -> None:
            if not self._loop.is_closed():
                self._world.after(0.0, lambda: self._tell(task, done))

        def begin() -> None:
            tasks.append(self._loop.create_task(call()))
            tasks[0].add_done_callback(ended)

        def cancel() -> None:
            if tasks and not self._loop.is_closed():
                self._loop.call_soon_threadsafe(tasks[0].cancel)

        self._loop.call_soon_threadsafe(begin)
        return cancel

    def die(self) -> None:
        """Kills the process. Messages that it has sent may still arrive."""
        self._loop.close()
        self.network.die()

    def _tell(self, task: asyncio.Task[Any], done: Done) -> None:
        for failure in self._loop.failures:  # in a callback, where no caller would notice it
            raise failure
        if task.cancelled():
            done(OutcomeUnknown("nobody waits for it any more"))
        elif isinstance(task.exception(), NamestoreError):
            done(task.exception())
        else:
            done(task.result())


def client_of(
    world: World,
    lines: Lines,
    hosts: Sequence[Any],
    plan: Plan,
    name: str,
    kind: type[NameStore] = NameStore,
) -> Client:
    """Creates a client like an application does.

    If the members do not change, the client may know only some of the nodes.
    """
    rng = Random(world.rng.getrandbits(64))
    known = [host.node_id for host in hosts]
    if plan == plan.unchanging() and rng.random() < 0.3:
        known = rng.sample(known, rng.randrange(1, len(known) + 1))
    endpoints = [f"{node_id}:2" for node_id in known]
    timeout = plan.lines.call_timeout
    return Client(
        world,
        SimNetwork(lines, name),
        lambda network: kind._over(Dispatcher(endpoints, network, timeout, random=rng)),
    )


class OfficialCaller(Caller):
    """Registers, releases and looks up names with the client library."""

    def __init__(self, world: World, client: Client, plan: Plan, number: int) -> None:
        super().__init__(world, plan, number)
        self._client, self._names = client, client.names

    def _next(self) -> None:
        if self.stopped:
            return
        self.idle = False
        rng, plan = self._rng, self.plan
        if plan.crowd and rng.random() < plan.crowd:
            self._ask_at_once()
            return
        draw = rng.random() - plan.registers
        many = rng.random() < plan.many
        if draw < 0:
            self._register_many() if many else self._change(Ask.REGISTER)
        elif draw < plan.releases:
            self._change(Ask.RELEASE)
        elif many:
            self._list() if rng.random() < 0.3 else self._look_up_many()
        else:
            self._look_up()

    # -- the calls --------------------------------------------------------------------------

    def _change(self, ask: Ask) -> None:
        self._ask_change(ask, self._name(), self._owner(), self._identity())

    def _ask_change(self, ask: Ask, name: str, owner: str, identity: bytes) -> None:
        (place,) = self._note([(ask, name, owner, identity.hex())])

        def heard(result: Any) -> None:
            self._take_down([place], [result])
            unknown = self.record[place].said is Said.UNKNOWN
            if unknown and not self.stopped and self._rng.random() < _ASKS_AGAIN:
                self._ask_change(ask, name, owner, identity)
            else:
                self.begin()

        names = self._names
        if ask is Ask.REGISTER:
            self._client.run(lambda: names.register(name, owner, request_id=identity), heard)
        else:
            self._client.run(lambda: names.release(name, owner, request_id=identity), heard)

    def _ask_at_once(self) -> None:
        """Makes several concurrent calls, like the tasks of an application. They share a batch."""
        names, registers = self._names_asked(), self._rng.random() < self.plan.registers
        left = set(range(len(names)))

        def ask(number: int, name: str) -> None:
            owner, identity = "", b""
            if registers:
                owner, identity = self._owner(), self._identity()
            places = self._note(
                [(Ask.REGISTER if registers else Ask.LOOKUP, name, owner, identity.hex())]
            )

            def call() -> Coroutine[Any, Any, Any]:
                if registers:
                    return self._names.register(name, owner, request_id=identity)
                return self._names.resolve(name)

            def heard(result: Any) -> None:
                self._take_down(places, [result])
                left.remove(number)
                if not left:
                    self.begin()

            leave = self._client.run(call, heard)
            if self._rng.random() < _LEAVES:
                self.world.after(self._rng.random() * _LEAVES_WITHIN_S, leave)

        for number, name in enumerate(names):
            ask(number, name)

    def _register_many(self) -> None:
        names, owner, identity = self._names_asked(), self._owner(), self._identity()
        places = self._note(
            [
                (Ask.REGISTER, name, owner, member_id.hex())
                for name, member_id in zip(names, batch_ids(identity, len(names)), strict=True)
            ]
        )
        together = self._rng.random() < 0.5

        async def register() -> list[RegisterResult]:
            if together:
                batch = await self._names.register_all(names, owner, request_id=identity)
                return list(batch.results)
            return await self._names.register_many(names, owner, request_id=identity)

        self._client.run(register, lambda results: self._heard_many(places, results))

    def _look_up(self) -> None:
        name = self._name()
        places = self._note([(Ask.LOOKUP, name, "", "")])
        self._client.run(
            lambda: self._names.resolve(name), lambda result: self._heard_many(places, [result])
        )

    def _look_up_many(self) -> None:
        names = self._names_asked()
        places = self._note([(Ask.LOOKUP, name, "", "") for name in names])
        self._client.run(
            lambda: self._names.lookup_many(names),
            lambda results: self._heard_many(places, results),
        )

    def _list(self) -> None:
        names = [f"user:{number}" for number in range(self.plan.names)]
        places = self._note([(Ask.LOOKUP, name, "", "") for name in names])

        async def listed() -> dict[str, NameRecord]:
            return {record.name: record async for record in self._names.list("user:")}

        def heard(result: Any) -> None:
            if not isinstance(result, NamestoreError):
                result = [result.get(name) for name in names]
            self._heard_many(places, result)

        self._client.run(listed, heard)

    # -- the record -------------------------------------------------------------------------

    def _note(self, asked: list[tuple[Ask, str, str, str]]) -> list[int]:
        """Adds calls to the record. Returns their positions."""
        first = len(self.record)
        self.record += [Operation(str(self.number), *what, self.world.now) for what in asked]
        return list(range(first, len(self.record)))

    def _heard_many(self, places: list[int], results: Any) -> None:
        many = [results] * len(places) if isinstance(results, NamestoreError) else results
        self._take_down(places, many)
        self.begin()

    def _take_down(self, places: list[int], results: Sequence[Any]) -> None:
        now = self.world.now
        for place, result in zip(places, results, strict=True):
            fields = _returned(result)
            if isinstance(result, Unavailable) and self.record[place].request_id:
                self.denied.add(self.record[place].request_id)
            if fields["said"] is not Said.UNKNOWN:  # unknown: it may still be applied at any time
                self.record[place] = replace(self.record[place], returned=now, **fields)
        self.served += any(self.record[place].answered for place in places)

    # -- random values ----------------------------------------------------------------------

    def _name(self) -> str:
        return f"user:{self._rng.randrange(self.plan.names)}"

    def _names_asked(self) -> list[str]:
        count = min(self.plan.names, self._rng.randrange(1, _MANY_MAX + 1))
        return [f"user:{number}" for number in self._rng.sample(range(self.plan.names), count)]

    def _owner(self) -> str:
        return f"c{self.number}" if self._rng.random() < 0.5 else "shared"

    def _identity(self) -> bytes:
        return self._rng.getrandbits(64).to_bytes(8, "big")


def batch_ids(request_id: bytes, count: int) -> list[bytes]:
    """Returns the request_ids of the names of a batch that the client sends in one part."""
    return member_ids(part_request_id(request_id, 0), count)


def _returned(result: Any) -> Fields:
    """Converts the library's answer for one name to the fields of an `Operation`."""
    match result:
        case NamestoreError():
            return refused(result)
        case int():
            return {"said": Said.RELEASED, "revision": result}
        case None:
            return {"said": Said.NOT_FOUND}
        case LookupResult():
            return _returned(result.record) | {"revision": result.revision}
        case NameRecord():
            return {"said": Said.FOUND} | _holder(result)
        case Granted(record=record):
            return {"said": Said.GRANTED, "revision": record.create_revision}
        case NotGranted(record=NameRecord() as record):
            return {"said": Said.TAKEN, "revision": result.revision} | _holder(record)
        case NotGranted():
            return {"said": Said.NOT_DONE}  # not tried: another name was refused
    raise TypeError(f"no answer of the client library: {result!r}")


def _holder(record: NameRecord) -> Fields:
    return {"holder_owner": record.owner, "holder_revision": record.create_revision}
