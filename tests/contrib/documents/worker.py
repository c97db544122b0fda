"""An application in Python that takes jobs from `workers.py`. `worker.mjs` is its twin."""

import json
import logging
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache, partial
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any

from bson import json_util
from pymongo import MongoClient

from namestore import NameStore
from namestore.contrib.documents import UniqueNames, _run
from namestore.contrib.documents._store import resolved
from namestore.contrib.mongodb import MongoStore
from namestore.errors import NamestoreError, OutcomeUnknown

SETTINGS = json.loads(sys.argv[1])
CLIENT = NameStore(SETTINGS["endpoints"], timeout=SETTINGS["timeout_seconds"])
COLLECTION = MongoClient(SETTINGS["mongodb"]).get_database()[SETTINGS["collection"]]
_printing = threading.Lock()


def new_store() -> MongoStore:
    return MongoStore(COLLECTION, key=SETTINGS["key"])


@cache
def users_of(database: str) -> UniqueNames:
    return for_tenant(database, new_store(), CLIENT.claims)


def for_tenant(database: str, store: MongoStore, claims: object) -> UniqueNames:
    """Many tenants share the collection, so each declares no fields."""

    def report(*_: object, **__: object) -> object:
        # Healing could hide a fault, and a sweep does not heal while the registry is closed.
        return SimpleNamespace(replaced=(), is_closed=True)

    client: Any = SimpleNamespace(
        claims=claims,
        databases=SimpleNamespace(report=report),
        get_namespace=lambda _: SimpleNamespace(policy=None),
    )
    return UniqueNames(client, store, database=database, fields=SETTINGS["fields"])


class Job:
    def __init__(self, order: dict[str, Any]) -> None:
        self.order = order
        self.replies: SimpleQueue[str] = SimpleQueue()
        self._late: list[Callable[[], Any]] = []

    def run(self) -> None:
        order = self.order
        users = self._stepping() if order["stepwise"] else users_of(order["database"])
        calls = {
            "create": lambda: users.create(order["key"] | order["names"]),
            "set": lambda: users.set(order["key"], **order["names"]),
            "delete": lambda: users.delete(order["key"]),
            "sweep": lambda: users.sweep(grace=0),
            "protect": users.protect,
            "unprotect": users.unprotect,
        }
        outcome = "done"
        try:
            calls[order["call"]]()
        except Exception as error:  # noqa: BLE001  # the test judges it
            outcome = f"{type(error).__name__}: {error}"
        if order["stepwise"]:
            self._ask("end")
        for request in self._late:
            with suppress(NamestoreError):  # its caller has left
                _run(resolved(request()))
        self._say(outcome=outcome)

    def _stepping(self) -> UniqueNames:
        store, claims = new_store(), SimpleNamespace()
        for name in ("origin", "read", "update", "delete"):
            setattr(store, name, partial(self._step, name, getattr(store, name), ConnectionError))
        self._step_transactions(store)
        for method, name in (("claim_all", "claim"), ("settle", "settle"), ("list", "list")):
            call = getattr(CLIENT.claims, method)
            setattr(claims, method, partial(self._step, name, call, OutcomeUnknown))
        # The test chooses its moment: the fault "delay" sends it after the sign-up's answer.
        claims.settle_soon = lambda database, ids, **more: claims.settle(
            database, committed=ids, **more
        )
        return for_tenant(self.order["database"], store, claims)

    def _step_transactions(self, store: MongoStore) -> None:
        real = new_store()  # its calls of its own methods are not steps
        steps = {"insert_locked": "add", "is_locked": "try the lock"}
        for method in ("insert", "lock", "commit", *steps):
            step = steps.get(method, method), getattr(real, method)
            setattr(store, method, partial(self._step, *step, ConnectionError))

        async def close(transaction: object) -> None:
            if self._late:  # a late commit must find its transaction
                self._late.append(partial(real.close, transaction))
            else:
                await real.close(transaction)

        store.close = close

    async def _step(self, name: str, call: Any, error: Any, /, *args: Any, **options: Any) -> Any:
        request = partial(call, *args, **options)
        reply = self._ask(name)
        if reply == "delay":
            self._late.append(request)
            raise error("no answer")
        result = await resolved(request())
        if reply == "lose":
            raise error("no answer")
        if reply == "repeat":
            return await self._step(name, request, error)
        return result

    def _ask(self, step: str) -> str:
        self._say(step=step)
        return self.replies.get()

    def _say(self, **message: str) -> None:
        with _printing:
            sys.stdout.write(json.dumps({"job": self.order["job"], **message}) + "\n")
            sys.stdout.flush()


def main() -> None:
    logging.disable()
    jobs: dict[int, Job] = {}
    for line in sys.stdin:
        message = json_util.loads(line)
        if "reply" in message:
            jobs[message["job"]].replies.put(message["reply"])
        else:
            job = jobs[message["job"]] = Job(message)
            threading.Thread(target=job.run, daemon=True).start()


if __name__ == "__main__":
    main()
