"""Runs one operation of the example on a CRDT, in a process that is killed after a step.

python -m tests.project.examples.crdt_writer ENDPOINT FILE STEP OPERATION ARGUMENT...

A step is a write to the file, or a call of the registry. The process ends if it has fewer steps.
"""

import asyncio
import itertools
import os
import signal
import sys
from pathlib import Path
from typing import Any

from examples.crdt.accounts import Accounts
from examples.crdt.replica import Replica
from namestore.aio import NameStore


async def _run(endpoint: str, path: str, last_step: str, operation: str, *given: str) -> None:
    steps = itertools.count(1)

    def end_step() -> None:
        if next(steps) == int(last_step):
            os.kill(os.getpid(), signal.SIGKILL)

    class MortalReplica(Replica):
        def _save(self) -> None:
            super()._save()
            end_step()

    def mortal(call: Any) -> Any:
        async def call_and_end_step(*arguments: Any, **options: Any) -> Any:
            result = await call(*arguments, **options)
            end_step()
            return result

        return call_and_end_step

    async with NameStore(endpoint, timeout=60) as names:
        site = Accounts(names, MortalReplica(Path(path)))
        site.username = mortal(site.username)
        for call in ("register", "rename", "release"):
            setattr(names, call, mortal(getattr(names, call)))
        await getattr(site, operation)(*given)


if __name__ == "__main__":
    asyncio.run(_run(*sys.argv[1:]))
