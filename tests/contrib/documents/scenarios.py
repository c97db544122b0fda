"""Faults at every step of a sign-up, a rename, a deletion and a sweep, in each language.

A worker makes a change, and meets a fault at one step. Meanwhile, a worker in the other language
sweeps, renames or deletes the document, and then competes for its names. No two documents may have
one name after any write, and one sweep must make the registry equal to the documents.
"""

import json
import random
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from itertools import pairwise, product
from pathlib import Path
from typing import Any, NamedTuple
from uuid import uuid4

from bson import ObjectId

from namestore.localcluster import LocalCluster
from tests.contrib.documents.stores import FIELDS, Document, MongoDocuments
from tests.contrib.documents.workers import TIMEOUT_SECONDS, Job, Worker

# The command that starts a worker, for each language.
Programs = Mapping[str, Sequence[object]]
PYTHON: Programs = {"python": [sys.executable, Path(__file__).with_name("worker.py")]}

# For each fault: the changes that it strikes at every step, and what others do meanwhile. `Reply`
# explains "repeat", "lose" and "delay".
# A "first rename" is that of a document without a stamp. "half a rename" stops before it settles
# its claims. So does "the rest of a rename", which a sweep has found. "the same key" is a sweep,
# and then another sign-up with the worker's key.
_CHANGES = ("sign-up", "rename", "delete", "sweep")
_ALL_CHANGES = (*_CHANGES, "refused sign-up", "first rename")
FAULTS = {
    "kill": [
        *product(_ALL_CHANGES, ["sweep"]),
        *product(("rename", "delete"), ["rename"]),
        ("sign-up", "delete"),
    ],
    "pause": [
        *product(_CHANGES, ("sweep", "rename", "delete")),
        *product(("sign-up", "refused sign-up"), ["the same key"]),
        ("first rename", "sweep"),
        ("first rename", "delete"),
        *product(["sweep"], ("half a rename", "the rest of a rename")),
    ],
    "repeat": [*product(_ALL_CHANGES, ["nothing"])],
    "lose": [*product(_CHANGES, ["nothing"])],
    "delay": [*product(_CHANGES, ["nothing"])],
    # A pause that lasts until MongoDB has aborted the worker's transaction.
    "expire": [*product(["sign-up"], ("sweep", "the same key", "nothing"))],
}
WRITES = ("insert", "update", "delete", "commit")
# Drivers do not repeat these. "add" inserts the document.
_IN_TRANSACTION = ("lock", "add")
_CHANGING = (*WRITES, *_IN_TRANSACTION, "claim", "settle")
_REFUSALS = ("NameRefused", "DocumentMissing", "DocumentBusy", "DocumentExists")
# A sweep names the document whose write got no answer.
_OUTAGES = ("RegistryUnavailable", "OutcomeUnknown", "ConnectionError", "DocumentsSkipped")


class Scenario(NamedTuple):
    """The fault strikes after `step` steps. The fault "race" lets the worker go on."""

    language: str
    change: str
    step: int
    fault: str
    meanwhile: str


class Tenant:
    """Documents, names and a `database` that no other test uses.

    Attributes:
        errors: The beginnings of the errors that calls may end with.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self.label = uuid4().hex[:12]
        self._tenant = f"{self.label}/é:%"
        self.errors: tuple[str, ...] = _REFUSALS

    def new_key(self) -> Document:
        return {"tenant": self._tenant, "_id": ObjectId()}

    def names(self, username: str | None, email: str | None = "") -> dict[str, str | None]:
        """Returns this tenant's form of names. By default, `email` equals `username`."""
        given = {"username": username, "email": username if email == "" else email}
        return {field: name and f"{self.label}-{name}" for field, name in given.items()}

    def adopt(self, key: Document, names: Mapping[str, Any]) -> None:
        """Adds a document without a stamp, and registers its names."""
        self._world.documents.insert(key | names)
        full = [f"{FIELDS[field]}:{name}" for field, name in names.items()]
        assert all(self._world.registry.register_many(full, self._owner(key)))

    def start(self, worker: Worker, call: str, key: object = None, names: object = None) -> Job:
        """Starts a job that waits before each step."""
        return worker.start(database=self.label, call=call, key=key, names=names, stepwise=True)

    def call(self, worker: Worker, call: str, key: object = None, names: object = None) -> bool:
        """Makes a whole call. Returns True if it succeeded."""
        job = worker.start(database=self.label, call=call, key=key, names=names, stepwise=False)
        if names and not job.outcome.startswith(_REFUSALS):
            self.documents()
        return self._has_succeeded(job)

    def finish(self, job: Job) -> bool:
        """Takes the remaining steps of a job. Returns True if it succeeded."""
        while job.step:
            self.step(job)
        return self._has_succeeded(job)

    def step(self, job: Job, reply: Any = "go") -> None:
        """Takes one step, and checks the documents if it may have written a name."""
        step = job.step
        job.go("go" if reply == "repeat" and step in _IN_TRANSACTION else reply)
        if step in ("update", "commit") or (step == "end" and job.outcome != "done"):
            self.documents()

    def documents(self) -> dict[str, dict[str, str | None]]:
        """Returns the names of each owner, and checks that they differ."""
        found = {
            self._owner(document): {field: document.get(field) for field in FIELDS}
            for document in self._world.documents.of_tenant(self._tenant)
        }
        taken = [each for names in found.values() for each in names.items() if each[1]]
        assert len(set(taken)) == len(taken), f"two documents have one name: {found}"
        return found

    def sweep_once(self, worker: Worker) -> dict[str, dict[str, str | None]]:
        """Sweeps, and checks that the registry equals the documents. Returns `documents`."""
        assert self.call(worker, "sweep")
        documents = self.documents()
        held = {
            (record.owner, record.name, record.pending)
            for namespace in FIELDS.values()
            for record in self._world.registry.list(f"{namespace}:{self.label}")
        }
        shown = {
            (owner, f"{FIELDS[field]}:{name}", False)
            for owner, names in documents.items()
            for field, name in names.items()
            if name
        }
        assert held == shown, f"the registry has {held - shown}, the documents {shown - held}"
        return documents

    def _has_succeeded(self, job: Job) -> bool:
        assert job.outcome.startswith(("done", *self.errors)), job.outcome
        return job.outcome == "done"

    def _owner(self, key: Document) -> str:
        return f"{self.label}%2Fé%3A%25/oid:{key['_id']}"


class _Run(Tenant):
    """One scenario. The document has the name "old", and the worker gives it "new"."""

    def __init__(self, world: World, scenario: Scenario, worker: Worker) -> None:
        super().__init__(world)
        self.scenario, self._worker = scenario, worker
        self._other = world.worker(world.other_than(scenario.language))
        self._key = self.new_key()
        self._writer: Job | None = None  # has the claims that the worker sweeps

    def begin(self) -> Job:
        """Leads the worker to the step of the fault."""
        change, key, other = self.scenario.change, self._key, self._other
        old, new = self.names("old"), self.names("new")
        if change == "refused sign-up":  # the username is free, but the address is taken
            self.adopt(self.new_key(), {"email": new["email"]})
        elif change == "first rename":
            self.adopt(key, old)
        elif change != "sign-up":
            assert self.call(other, "create", key, old)
        if change == "sweep":
            self._writer = self.start(other, "set", key, new)
            self._writer.go_to("update")
        call = "create" if "sign-up" in change else "set" if "rename" in change else change
        self._job = job = self.start(self._worker, call, key, new)
        for _ in range(self.scenario.step):
            job.go()
        if self.scenario.fault in ("repeat", "lose", "delay"):
            self.errors += _OUTAGES * (self.scenario.fault != "repeat")
            self.step(job, self.scenario.fault)
        return job

    def interfere(self) -> None:
        """Lets the others act."""
        with ThreadPoolExecutor(1) as thread:
            racing = self.scenario.fault == "race" and thread.submit(self.finish, self._job)
            self._act()
            # A competitor settles written claims, and so would hide a wrong rollback of them.
            if self.scenario.meanwhile not in ("nothing", "half a rename", "the rest of a rename"):
                self._compete()
        if racing:
            racing.result()

    def _compete(self) -> None:
        """Tries to take the names, unless the registry would plainly refuse them."""
        wanted = self.names("old"), self.names("new")
        records = self._world.registry.lookup_many([f"user:{each['username']}" for each in wanted])
        for names, record in zip(wanted, records, strict=True):
            if record is None or record.pending:
                self.call(self._other, "create", self.new_key(), names)

    def _act(self) -> None:
        key, other = self._key, self._other
        _, change, _, fault, meanwhile = self.scenario
        may_hold_lock = "sign-up" in change and fault != "expire"
        match meanwhile:
            case "sweep" if self.errors == _REFUSALS and not may_hold_lock:
                self.sweep_once(other)
            case "sweep":
                self.call(other, "sweep")
            case "rename":
                self.call(other, "set", key, self.names("third"))
            case "delete":
                self.call(other, "delete", key)
            case "the same key":
                self.call(other, "sweep")
                self.call(other, "create", key, self.names("third"))
            case "half a rename":
                job = self.start(other, "set", key, self.names("third"))
                job.go_to("update")
                self.step(job)
            case "the rest of a rename":
                self.step(self._writer)

    def end(self) -> None:
        """Lets all go on that are alive."""
        if self.scenario.fault != "kill":
            self.finish(self._job)
        if self._writer and not self.scenario.meanwhile.endswith("a rename"):
            self.finish(self._writer)

    def check(self) -> None:
        """Sweeps, and compares the document with what its worker was told."""
        _, change, _, fault, meanwhile = self.scenario
        has_succeeded = self._job.outcome == "done"
        if (fault, meanwhile) == ("expire", "nothing"):
            assert has_succeeded, self._job.outcome
        names = self.sweep_once(self._other).get(self._owner(self._key))
        if names:
            assert names["username"], "a sign-up has left its document"
        if meanwhile == "the same key" and has_succeeded:
            assert names == self.names("new")
        assert not names or names["username"] == names["email"], "half of a change was made"
        if meanwhile in ("sweep", "nothing") and change != "sweep":
            is_changed = names == (None if change == "delete" else self.names("new"))
            if has_succeeded or self._job.outcome.startswith("NameRefused"):
                assert is_changed == has_succeeded, f"{self._job.outcome}, but it has {names}"


class World:
    """A collection, a registry, and workers in each language."""

    def __init__(
        self, documents: MongoDocuments, cluster: LocalCluster, programs: Programs, stack: ExitStack
    ) -> None:
        self.documents, self._programs, self._stack = documents, programs, stack
        self.registry = stack.enter_context(cluster.connect(timeout=TIMEOUT_SECONDS))
        self._settings = {
            "endpoints": cluster.endpoints,
            "urls": [cluster.http_url(node) for node in cluster.node_ids],
            "timeout_seconds": TIMEOUT_SECONDS / 2,
            "fields": FIELDS,
            **documents.settings,
        }
        self._workers: dict[tuple[str, str], Worker] = {}
        self._steps: dict[tuple[str, str], list[str]] = {}

    def worker(self, language: str, fault: str = "") -> Worker:
        """Returns a worker. Those that get a signal are separate."""
        role = language, fault if fault in ("kill", "pause") else ""
        if role not in self._workers:
            command = [*self._programs[language], json.dumps(self._settings)]
            worker = Worker(command)
            self._workers[role] = self._stack.enter_context(worker)
        return self._workers[role]

    def other_than(self, language: str) -> str:
        """Returns the other language, if this world has two."""
        return next((each for each in self._programs if each != language), language)

    def steps(self, language: str, change: str) -> list[str]:
        """Returns the steps of a change without a fault, and "end"."""
        if (language, change) not in self._steps:
            job = _Run(self, Scenario(language, change, 0, "", ""), self.worker(language)).begin()
            steps = self._steps[language, change] = []
            while job.step:
                steps.append(job.step)
                job.go()
            assert job.outcome.startswith("NameRefused" if "refused" in change else "done")
            assert {*steps} & {*WRITES, "lock"}
        return self._steps[language, change]

    def step_of(self, scenario: Scenario) -> str:
        """Returns the step before which the fault strikes."""
        return self.steps(scenario.language, scenario.change)[scenario.step]

    def scenarios(self, language: str, fault: str, pairs: Iterable[Any]) -> list[Scenario]:
        """Returns those with a fault at each step, for pairs as in `FAULTS`.

        The moment after one step is the moment before the next. Two moments that nobody can tell
        apart have one scenario.
        """

        def strikes(previous: str, step: str) -> bool:
            if fault == "kill":  # what a worker has read dies with it
                return previous in _CHANGING
            if fault in ("pause", "expire", "race"):  # the collection's identity stays the same
                return previous != "origin" and step != "end"
            return step in (WRITES if fault == "repeat" else _CHANGING)

        return [
            Scenario(language, change, number, fault, meanwhile)
            for change, meanwhile in pairs
            for number, steps in enumerate(pairwise(self.steps(language, change)), 1)
            if strikes(*steps)
        ]

    def run(
        self, scenarios: Sequence[Scenario], outage: AbstractContextManager[object] | None = None
    ) -> None:
        """Runs scenarios side by side. Raises `AssertionError` if a promise is broken.

        Args:
            scenarios: Each has its own documents and names.
            outage: Makes a server fail while the others act. Their calls may then fail in any way.
        """
        assert scenarios
        runs = [_Run(self, each, self.worker(each.language, each.fault)) for each in scenarios]
        roles = {(each.language, each.fault) for each in scenarios}
        paused = [self.worker(*role) for role in roles if role[1] == "pause"]
        self._each(runs, _Run.begin)
        for role in roles:
            if role[1] == "kill":
                self._workers.pop(role).kill()
        if any(each.fault == "expire" for each in scenarios):
            self.documents.abort_transactions()
        for run in runs if outage else ():
            run.errors = ("",)
        try:
            for worker in paused:
                worker.pause()
            with outage or nullcontext():
                self._each(runs, _Run.interfere, 48 if outage else 8)
        finally:
            for worker in paused:
                worker.resume()
        self._each(runs, _Run.end)
        self.documents.abort_transactions()
        self._each(runs, _Run.check)
        self.documents.clear()

    def _each(self, runs: list[_Run], act: Callable[[_Run], object], threads: int = 8) -> None:
        def noted(run: _Run) -> None:
            try:
                act(run)
            except Exception as error:
                error.add_note(f"{run.scenario}, before {self.step_of(run.scenario)!r}")
                raise

        with ThreadPoolExecutor(threads) as pool:
            list(pool.map(noted, runs))

    def interleave(self, seed: int, steps: int) -> None:
        """Takes the steps of four jobs in random order, with faults, on few documents and names."""
        draw, tenant = random.Random(seed), Tenant(self)
        tenant.errors += _OUTAGES
        workers = [self.worker(language) for language in self._programs]
        keys, jobs = [tenant.new_key()], []

        def start() -> Job:
            call = draw.choice(("create", "set", "set", "set", "set", "delete", "sweep", "sweep"))
            key = tenant.new_key() if call == "create" else draw.choice(keys[-2:])
            names = tenant.names(*draw.choices(("a", "b", "c", None), k=2))
            job = tenant.start(draw.choice(workers), call, key, names)
            if call == "create":  # others learn the key once the sign-up has begun
                job.go_to("insert", "lock")
                job.go()
                keys.append(key)
            return job

        for _ in range(steps // 3):
            jobs = [job for job in jobs if job.step]
            jobs += [start() for _ in range(4 - len(jobs))]
            job = draw.choice(jobs)
            for reply in draw.choices(("go", "repeat", "lose", "delay"), (40, 4, 1, 1), k=3):
                if job.step:
                    tenant.step(job, reply)
            if not job.step:
                tenant.finish(job)
            elif draw.random() < 0.03:
                jobs.remove(job)  # as if it had died
        self.documents.abort_transactions()
        tenant.sweep_once(draw.choice(workers))


@contextmanager
def world(documents: MongoDocuments, cluster: LocalCluster, programs: Programs) -> Iterator[World]:
    """Provides a world, and ends its workers."""
    with ExitStack() as stack:
        yield World(documents, cluster, programs, stack)
