"""Sends the writes of callers to the preferred writer, so that nodes do not spoil their commits.

A node commits a proposal itself if the writer declines it, or is silent. Both may then commit it,
and its request ids give the second commit the first answer. Safety does not depend on who commits.

Invariant: a proposal that was sent counts as possibly applied, until the writer denies that.
"""

import asyncio
import secrets
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing, suppress
from functools import partial
from itertools import count
from math import inf

from namestore.errors import NamestoreError, NoPostgres, OutcomeUnknown
from namestore.server.core.commands import (
    Claim,
    MalformedCommand,
    OwnerCommand,
    Register,
    Settle,
    decode_command,
)
from namestore.server.core.values import Decision, Value, decode_meta, decoder, encode, encode_meta
from namestore.server.engines.interface import CommandStep
from namestore.server.engines.postgres.calls import EngineCall, UnansweredCalls
from namestore.server.engines.postgres.connections import Failed, PostgresConnection
from namestore.server.engines.postgres.peers import ForwardingLink, Port, digest
from namestore.server.engines.postgres.state import PostgresState
from namestore.server.engines.postgres.tables import Contact, Head, SeenCommit

# The writer sends an empty frame this often. It counts as hanging after a longer silence.
_BEAT_S, SILENT_S_MAX = 0.25, 1.0
_LOOK_EVERY_S, _REDIAL_S = 0.1, 0.5
_GREETING_S_MAX, _GREETING_BYTES_MAX, _GREETINGS_MAX = 5.0, 256, 64
_FRAME_BYTES_MAX = 64 * 1024 * 1024
# Longer than the lease of a writer that has died.
_WARN_AFTER_S = 5.0
# The writer's share of a call's time. Its "not applied" must arrive before the deadline.
_WRITER_SHARE = 0.8
# A late copy of these has no effect. That of another command could, such as opening the registry.
_FORWARDED = Register | OwnerCommand | Claim | Settle
_FAILURES = OSError, Failed, NamestoreError


class _Request(Value, frozen=True):
    number: int
    seen: SeenCommit
    timeout_s: float
    commands: Sequence[bytes]


class _WriterAnswer(Value, frozen=True):
    """Without decisions, `is_unknown` says whether the commands may have been applied."""

    number: int
    decisions: list[Decision] | None
    is_unknown: bool
    meta: bytes


_decode_request: Callable[[bytes], _Request] = decoder(_Request, "a forwarded write")
_decode_answer: Callable[[bytes], _WriterAnswer] = decoder(
    _WriterAnswer, "the answer to a forwarded write"
)


class Forwarding:
    """Both ends: it forwards this node's proposals, and accepts those of other nodes.

    `run` is its thread. Any thread can use the other methods.

    Args:
        state: The state.
        port: This node's port. `run` closes it.
        proposals: The proposals that this node commits.
        holder: Identifies this process in the leases.
        connection: Lends an open connection to the database.

    Attributes:
        calls: The proposals that wait for the writer.
        forwarded: The number of proposals that the writer has decided for this node.
    """

    def __init__(
        self,
        state: PostgresState,
        port: Port,
        proposals: UnansweredCalls,
        holder: str,
        connection: Callable[[], AbstractContextManager[PostgresConnection]],
    ) -> None:
        self.calls = UnansweredCalls()
        self.forwarded = 0
        self._state = state
        self._port = port
        self._proposals = proposals
        self._holder = holder
        self._connection = connection
        self._runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
        self._loop = self._runner.get_loop()
        self._stopped = asyncio.Event()
        # The connection to the writer, and the unanswered calls on it, with their head and time.
        self._link: ForwardingLink | None = None
        self._sent: dict[int, tuple[EngineCall, Head, float]] = {}
        self._numbers = count()
        # The writer that cannot be reached, since when, and the warning.
        self._unreached = ("", inf, "")
        self._greetings = 0

    @property
    def warning(self) -> str:
        """Says that the writer has been out of reach for a while. Empty: it has not."""
        holder, since, warning = self._unreached
        is_lasting = holder == self._state.last.writer and time.monotonic() > since + _WARN_AFTER_S
        return warning if is_lasting else ""

    def run(self) -> None:
        """Runs until `stop`."""
        with self._port.socket, self._runner:
            self._runner.run(self._run())

    def stop(self) -> None:
        """Answers the calls that wait for the writer, and ends `run`."""
        self.calls.stop()
        self._soon(self._stopped.set)

    def forward(self, call: EngineCall) -> bool:
        """Takes over a proposal. Returns False if this node must commit it."""
        if self._link is None or not _may_be_forwarded(call.commands):
            return False
        self.calls.add(call)
        self._soon(partial(self._send, call))
        return True

    def _soon(self, work: Callable[[], None]) -> None:
        with suppress(RuntimeError):  # the loop has ended, and `stop` has answered all calls
            self._loop.call_soon_threadsafe(work)

    async def _run(self) -> None:
        async with asyncio.TaskGroup() as tasks:
            running = tasks.create_task(self._follow()), tasks.create_task(self._listen())
            await self._stopped.wait()
            for task in running:
                task.cancel()

    # -- forwarding ------------------------------------------------------------------------------

    async def _follow(self) -> None:
        while True:
            head = self._state.last
            if head.writer is None or head.writer == self._holder or head.contact is None:
                await asyncio.sleep(_LOOK_EVERY_S)
                continue
            try:
                await self._use(head.writer, head.contact)
            except _FAILURES as error:
                holder, since, _ = self._unreached
                warning = (
                    f"this node cannot forward writes to {head.writer.partition('/')[0]} at "
                    f"{head.contact.address} ({str(error) or 'it does not answer'}), which slows "
                    "down all writes; give each node a peer address that the others can reach"
                )
                since = min(time.monotonic(), since if holder == head.writer else inf)
                self._unreached = head.writer, since, warning
                await asyncio.sleep(_REDIAL_S)

    async def _use(self, holder: str, contact: Contact) -> None:
        """Forwards to a writer until it loses its lease."""
        async with asyncio.timeout(_GREETING_S_MAX):
            link = await ForwardingLink.connect(contact)
        with closing(link):
            async with asyncio.timeout(_GREETING_S_MAX):
                link.send(holder.encode())
                await link.receive(0)
                ticket = secrets.token_bytes(32)
                await asyncio.to_thread(self._issue, ticket, holder)
                link.send(ticket)
                await link.receive(0)
            self._link, self._unreached = link, ("", inf, "")
            try:
                while self._state.last.writer == holder:
                    async with asyncio.timeout(SILENT_S_MAX):
                        frame = await link.receive(_FRAME_BYTES_MAX)
                    if frame:
                        self._answered(_decode_answer(frame), holder)
            finally:
                self._link, sent, self._sent = None, self._sent, {}
                for call, _, _ in sent.values():
                    self._take_back(call)

    def _issue(self, ticket: bytes, holder: str) -> None:
        with self._connection() as connection:
            self._state.tables.issue_ticket(connection, digest(ticket), holder)

    def _send(self, call: EngineCall) -> None:
        head, now = self._state.last, time.monotonic()
        if self._link is None:
            self._take_back(call)
        elif self.calls.begin_commit([call], head.meta.applied_term):
            number, timeout_s = next(self._numbers), (call.deadline - now) * _WRITER_SHARE
            self._sent[number] = call, head, now
            self._link.send(encode(_Request(number, head.seen, timeout_s, call.commands)))

    def _answered(self, answer: _WriterAnswer, holder: str) -> None:
        meta = decode_meta(answer.meta)
        if answer.number not in self._sent:
            raise ConnectionError("it has answered an unknown call")
        call, head, began = self._sent.pop(answer.number)
        if answer.decisions is not None and self._state.adopt(head, meta):
            if call.steps is not None:
                call.steps.append(
                    CommandStep("forward", holder.partition("/")[0], began, time.monotonic())
                )
            self.forwarded += 1
            self.calls.answer(call, answer.decisions)
            return
        if answer.decisions is None and not answer.is_unknown:
            self.calls.undo_commit([call])
        self._take_back(call)

    def _take_back(self, call: EngineCall) -> None:
        if self.calls.remove(call):
            self._proposals.add(call)

    # -- accepting -------------------------------------------------------------------------------

    async def _listen(self) -> None:
        async with asyncio.TaskGroup() as guests:
            while True:
                try:
                    accepted, _ = await self._loop.sock_accept(self._port.socket)
                except OSError:  # such as too many open files
                    await asyncio.sleep(_REDIAL_S)
                    continue
                if self._greetings < _GREETINGS_MAX:
                    self._greetings += 1
                    # A task that is cancelled before its start would leave the socket open.
                    guests.create_task(self._serve(accepted), eager_start=True)
                else:
                    accepted.close()
                await asyncio.sleep(0)

    async def _serve(self, accepted: socket.socket) -> None:
        with suppress(*_FAILURES), closing(await self._greet(accepted)) as link:
            beats = asyncio.create_task(_beat(link))
            calls: dict[int, EngineCall] = {}
            try:
                while True:
                    request = _decode_request(await link.receive(_FRAME_BYTES_MAX))
                    if not _may_be_forwarded(request.commands):
                        return
                    done = partial(self._decided, link, calls, request.number)
                    deadline = time.monotonic() + request.timeout_s
                    call = EngineCall(deadline, done, request.commands, seen=request.seen)
                    calls[request.number] = call
                    self._proposals.add(call)
            finally:
                beats.cancel()
                for call in calls.values():  # the other node commits them now
                    self._proposals.answer(call, NoPostgres.now())

    async def _greet(self, accepted: socket.socket) -> ForwardingLink:
        """Returns the connection, once the other end has shown a valid ticket."""
        link = None
        try:
            async with asyncio.timeout(_GREETING_S_MAX):
                link = await ForwardingLink.accept(accepted, self._port.context)
                # Only readers of the lease know the holder, so others cause no statement.
                holder = await link.receive(_GREETING_BYTES_MAX)
                if secrets.compare_digest(holder, self._holder.encode()):
                    link.send(b"")
                    ticket = await link.receive(_GREETING_BYTES_MAX)
                    if await asyncio.to_thread(self._redeem, ticket):
                        return link
            raise ConnectionRefusedError
        except BaseException:
            (link or accepted).close()
            raise
        finally:
            self._greetings -= 1

    def _redeem(self, ticket: bytes) -> bool:
        with self._connection() as connection:
            return self._state.tables.redeem_ticket(connection, digest(ticket), self._holder)

    def _decided(
        self,
        link: ForwardingLink,
        calls: dict[int, EngineCall],
        number: int,
        result: list[Decision] | NamestoreError,
    ) -> None:
        """Runs on any thread."""
        decisions = result if isinstance(result, list) else None
        meta = encode_meta(self._state.meta)
        frame = encode(_WriterAnswer(number, decisions, isinstance(result, OutcomeUnknown), meta))

        def send() -> None:
            calls.pop(number, None)
            link.send(frame)

        self._soon(send)


def _may_be_forwarded(commands: Sequence[bytes]) -> bool:
    try:
        return all(isinstance(decode_command(command), _FORWARDED) for command in commands)
    except MalformedCommand:  # as from a later release; it would stop this node
        return False


async def _beat(link: ForwardingLink) -> None:
    while True:
        link.send(b"")
        await asyncio.sleep(_BEAT_S)
