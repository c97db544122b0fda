"""Lets a direct change of a pending name wait for a settle that is on its way.

Applications settle a sign-up after they have answered it. An `Update` straight afterwards would
otherwise fail, and the state machine would remember that refusal for all its retries.

Invariant: this only delays a proposal. The state machine decides it as ever.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from namestore.core import queries
from namestore.core.values import Record
from namestore.errors import NamestoreError
from namestore.server.service.policy_check import canonical_name, rulebook
from namestore.server.service.read_path import ReadPath
from namestore.storage.interfaces import StateView

# Enough for two round trips from the other side of the world, and an election.
_PATIENCE_S_MAX = 2.0
_POLL_S = 0.02


def patience_s(timeout: float) -> float:
    """Returns how long a call with this timeout waits for a settle, in seconds."""
    return min(_PATIENCE_S_MAX, timeout / 2)


async def wait_for_settle(
    reads: ReadPath, name: str, timeout: float, clock: Callable[[], float]
) -> None:
    """Returns once a name in NFC is not pending, or after `patience_s`. It raises no error."""
    until = clock() + patience_s(timeout)
    look = partial(reads.look, partial(_records, name=name), until, names=[name], only_records=True)
    with suppress(NamestoreError):  # the proposal reports what is wrong with the node
        (record,) = await look()
        if record is None:  # this node may not have the claim yet
            await reads.catch_up(until - clock())
            (record,) = await look()
        while record is not None and record.pending and clock() < until:
            await asyncio.sleep(_POLL_S)
            (record,) = await look()


def _records(view: StateView, *, name: str) -> list[Record | None]:
    return queries.lookup(view, [canonical_name(rulebook(view, [name]), name)])
