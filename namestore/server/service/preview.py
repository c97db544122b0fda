"""Previews what a registration or a policy would do, without doing it.

This is for people who ask why they cannot have a name, and for those who are about to change a
policy.

Invariant: the registry's own rules decide, on a view of the state. Their changes are discarded.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from typing import cast
from uuid import uuid4

from namestore.core.commands import Register
from namestore.core.limits import BATCH_REQUESTS_MAX
from namestore.core.register import register
from namestore.core.transaction import Transaction
from namestore.errors import InvalidRequest, Overloaded
from namestore.policy.check import Finding, check
from namestore.rpc.requests import asked_policy, register_command
from namestore.rpc.responses import Answer, Result, register_response
from namestore.server.service import policy_check
from namestore.server.service.read_path import ReadPath
from namestore.storage.interfaces import StateView
from namestore.v1 import namespaces_pb2
from namestore.v1 import registry_pb2 as pb


@dataclass(frozen=True, slots=True)
class PolicyTrial:
    """Labels that a policy is tried on.

    Attributes:
        namespace: The namespace with its policy. It need not exist.
        labels: At most 1000 labels as people write them, without the namespace.
    """

    namespace: namespaces_pb2.Namespace
    labels: Sequence[str]


class Previews:
    """Previews registrations and policies. Belongs to one event loop.

    Args:
        reads: The node's read path.
        calls: Returns a context for each call. Its duration says nothing about the node's speed.
        clock: Returns monotonic seconds.
        wall_clock: Returns seconds since the epoch, which decide when held-back names become free.
    """

    def __init__(
        self,
        reads: ReadPath,
        calls: Callable[[str], AbstractContextManager[None]],
        clock: Callable[[], float],
        wall_clock: Callable[[], float],
    ) -> None:
        self._reads = reads
        self._calls = calls
        self._clock = clock
        self._wall_clock = wall_clock

    async def register(self, request: pb.RegisterRequest, timeout: float) -> pb.RegisterResponse:
        """Returns the answer that a registration would get now.

        Args:
            request: The same request as for `Register`. Without an owner, it is checked for one who
                never had a name.
            timeout: Seconds.

        Returns:
            The response. If the name would be granted, its record has only the canonical name and
            the display name.

        Raises:
            InvalidRequest: As for `Register`.
            Unavailable: No leader confirmed in time that the state is current.
        """
        with self._calls("PreviewRegister"):
            deadline = self._clock() + timeout
            asked = pb.RegisterRequest()
            asked.CopyFrom(request)
            asked.owner = request.owner or uuid4().hex
            command = register_command(asked)
            await self._reads.catch_up(timeout)
            decide = partial(_decide, command=command, time_ms=int(self._wall_clock() * 1000))
            answer = await self._reads.look(decide, deadline, names=1)
            response = register_response(answer)
            if response.registered:
                record = response.record
                granted = pb.NameRecord(name=record.name, display_name=record.display_name)
                record.CopyFrom(granted)
            return response

    async def policy(self, trial: PolicyTrial, timeout: float) -> Sequence[Finding]:
        """Returns the labels that a policy would refuse, or that would exclude each other.

        It does not check existing names; `PutNamespace` with `check_only` does.

        Raises:
            InvalidRequest: The policy is invalid, or there are too many labels.
            Overloaded: The labels could not be checked in time.
        """
        with self._calls("PreviewPolicy"):
            if len(trial.labels) > BATCH_REQUESTS_MAX:
                raise InvalidRequest(f"at most {BATCH_REQUESTS_MAX} names can be checked at once")
            policy = asked_policy(trial.namespace.policy)
            labels = self._in_time(trial.labels, self._clock() + timeout)
            return await asyncio.to_thread(lambda: list(check(policy, labels)))

    def _in_time(self, labels: Sequence[str], deadline: float) -> Iterator[str]:
        for label in labels:
            if self._clock() > deadline:
                raise Overloaded("the names could not be checked in time; try fewer")
            yield label


def _decide(view: StateView, *, command: Register, time_ms: int) -> Answer:
    """Decides a command like the write path and the state machine would now."""
    book = policy_check.rulebook(view, command.names)
    checked = policy_check.check(book, command, view.meta.revision)
    if isinstance(checked, Register):
        txn = Transaction(view, view.meta, view.meta.applied_index + 1, time_ms)
        checked = register(txn, checked)
    return Answer(command, cast("Sequence[Result]", checked))
