"""Servers and copies that use one label."""

from typing import Any

from namestore.admin import Comparison
from namestore.errors import OutcomeUnknown, Refused, Unavailable, WrongDatabase
from namestore.server.core.commands import Command
from tests.system.simulation.callers import Caller, Client
from tests.system.simulation.databases import NAMESPACE, identity_in
from tests.system.simulation.plan import Plan
from tests.system.simulation.watch import Violation
from tests.system.simulation.wire import LABEL
from tests.system.simulation.world import World

_IDENTITIES = ("db/1", "db/2", "db/3", "dump/1")
_KINDS = {
    "ReportDatabase": 6,
    "ReplaceDatabase": 1,
    "ResetDatabase": 0.5,
    "Claim": 3,
    "Settle": 4,
    "Register": 3,
    "Release": 3,
}


class Rivals(Caller):
    """Acts for any of the servers, usually for the one that was last accepted."""

    def __init__(self, world: World, client: Client, plan: Plan) -> None:
        super().__init__(world, plan, 0)
        self._client, self._holder = client, _IDENTITIES[0]
        self._revision = 0
        self._claims = ["none"]
        self._heard: list[tuple[float, float, tuple[str, str, bool]]] = []

    def _next(self) -> None:
        if self.stopped:
            return
        self.idle, rng, called = False, self._rng, self.world.now
        (kind,) = rng.choices(list(_KINDS), list(_KINDS.values()))
        identity = rng.choice([self._holder, rng.choice(_IDENTITIES)])

        def heard(answer: Any) -> None:
            if answer is None or isinstance(answer, Refused):
                self.served += 1
                if kind != "ResetDatabase":  # it may need no entry
                    what = kind, identity, isinstance(answer, WrongDatabase)
                    self._heard.append((called, self.world.now, what))
            elif not isinstance(answer, Unavailable | OutcomeUnknown):
                raise Violation("one database has a label", f"{kind} failed with {answer!r}")
            self.begin()

        self._client.run(lambda: self._call(kind, identity), heard)

    async def _call(self, kind: str, identity: str) -> None:
        names, rng = self._client.names, self._rng
        name, other = rng.sample([f"{NAMESPACE}:{each}" for each in "abc"], 2)
        owner, at = rng.choice(["row-1", "row-2"]), {"database": LABEL, "identity": identity}
        match kind:
            case "ReportDatabase":
                await self._report(identity)
            case "ReplaceDatabase":
                await names.databases.replace(LABEL, identity)
            case "ResetDatabase":
                await names.databases.reset(LABEL)
            case "Claim":
                self._claims.append(claim_id := f"{rng.getrandbits(64):x}")
                await names.claims.claim(claim_id, owner=owner, names=[name], old_name=other, **at)
            case "Settle":
                ending = rng.choice(["committed", "rolled_back"])
                await names.claims.settle(**{ending: self._claims[-20:]}, **at)
            case "Register":
                await names.databases.adopt([(name, owner)], repair=True, **at)
            case _:
                await names.databases.release(name, owner, reconciling=True, **at)
        self._holder = identity

    async def _report(self, identity: str) -> None:
        rng = self._rng
        others = {"db/3": ""} if identity != "dump/1" and rng.random() < 0.1 else {}
        compared = [Comparison(NAMESPACE, self._revision, 3, rng.randrange(3))]
        seconds = 0.4 if identity == "db/2" else 0.1  # the agents of a clone have their own setting
        known = await self._client.names.databases.report(
            LABEL, identity, swept=True, compared=compared, servers=others, sweep_interval=seconds
        )
        self._revision = known.revision

    def judge(self, logged: list[tuple[int, Command, str]], committed_at: dict[int, float]) -> None:
        """Checks that each call was fenced, or not, as an entry was that committed meanwhile."""
        times: dict[object, list[float]] = {}
        for index, command, verdict in logged:
            what = type(command).__name__, identity_in(command), verdict == "WRONG"
            times.setdefault(what, []).append(committed_at[index])
        for called, returned, what in self._heard:
            if not any(called <= time <= returned for time in times.get(what, ())):
                raise Violation("one database has a label", f"no entry at {called} says {what}")
