"""`Erase`: finds the rows with an owner's data, and proposes them step by step.

The search reads a view like an export does, so other calls continue. `search` knows
the rows, and `verdict` decides whether the erasure is complete.

Invariants: the call answers only after a whole view had no such row, and reports what stays in that
view. An error says "not applied" only if no step was.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import batched
from typing import NamedTuple

from msgspec.structs import asdict, replace

from namestore.errors import (
    BelongsToRow,
    ChangeUnderWay,
    InvalidRequest,
    NamestoreError,
    OutcomeUnknown,
    Overloaded,
    Unavailable,
)
from namestore.server.core import keys
from namestore.server.core.commands import (
    ERASED_ROWS_MAX,
    AbandonPolicy,
    Erase,
    ExactErase,
    encode_command,
)
from namestore.server.core.idempotency import id_of
from namestore.server.core.queries import lookup
from namestore.server.core.values import Outcome, Verdict
from namestore.server.engines.interface import Engine
from namestore.server.rpc.responses import erased_step
from namestore.server.rpc.write_requests import erase_command, erased_scopes, kept, other_owners
from namestore.server.service.erasure.marks import Subject, mark_of
from namestore.server.service.erasure.person import ErasedPerson
from namestore.server.service.erasure.refusals import refuse_during_rollout, refuse_name_of_row
from namestore.server.service.erasure.scopes import ErasedScopes
from namestore.server.service.erasure.search import Found, SearchedFeed, search, search_past
from namestore.server.service.erasure.verdict import judge
from namestore.server.service.export import Exports
from namestore.server.service.pending import patience_s
from namestore.server.service.policy_rollout import Proposer
from namestore.server.service.sender import Sender
from namestore.server.service.write_path import engine_timeout
from namestore.server.storage.interfaces import StateView
from namestore.v1 import registry_pb2 as pb

# The search pauses after this many results. Each stands for a row, or a few small ones.
_RESULTS_AT_ONCE = 2000
# An erasure needs three searches: for names, for other rows, and one that finds nothing. It needs
# more only if the owner gets new names meanwhile.
_SEARCHES_MAX = 10
_ANSWERS_AT_ONCE = 1000
_STEP_S_MAX = 5.0
_PURGED_POLL_S = _SETTLED_POLL_S = 0.1
_BUSY_POLL_S = 0.25


class _Proposal(NamedTuple):
    """The steps that are proposed together.

    Attributes:
        found: The owners and the given scopes that get a mark, unless this attempt has given one.
        shared_keys: The keys of those names that the row of another person keeps.
    """

    steps: Sequence[Erase] = ()
    found: frozenset[Subject] = frozenset()
    shared_keys: frozenset[bytes] = frozenset()


class Erasures:
    """`Erase` on one node. Belongs to one event loop.

    Args:
        engine: This node's engine.
        proposer: Proposes the steps.
        exports: Reads the state in parts.
        clock: Returns monotonic seconds.
    """

    def __init__(
        self, engine: Engine, proposer: Proposer, exports: Exports, clock: Callable[[], float]
    ) -> None:
        self._engine = engine
        self._proposer = proposer
        self._exports = exports
        self._clock = clock
        # One at a time, so that erasures leave room for exports and backups.
        self._turn = asyncio.Lock()

    async def erase(
        self, request: pb.EraseRequest, timeout: float, sender: Sender
    ) -> pb.EraseResponse:
        """Releases the names of a person's owners, and removes their data from the state."""
        with self._proposer.unmeasured("Erase"):
            command = sender.signed(erase_command(request))
            if command.purge and self._engine.status().postgres is not None:
                raise InvalidRequest(
                    "nodes cannot purge the files of a database; erase without purge, and then "
                    "follow docs/guides/erasing-an-account.md",
                    field="purge",
                )
            person = ErasedPerson(
                command,
                other_owners(request),
                erased_scopes(request),
                row_is_gone=request.row_is_gone,
                if_exists=request.if_exists,
                keep=kept(request),
                may_read=sender.may_read,
            )
            finder = _Finder(self._proposer, person)
            erasure = _Erasure(self._proposer, self._exports, finder, self._clock, timeout)
            try:
                async with asyncio.timeout(engine_timeout(timeout)):
                    async with self._turn:
                        response = await erasure.run_patiently()
                    if command.purge:
                        await self._purged()
                    return response
            except TimeoutError:
                failure: NamestoreError = Overloaded("it did not finish in time; allow more time")
            except (Unavailable, ChangeUnderWay, BelongsToRow) as error:
                failure = error
            if not erasure.has_begun:
                raise failure
            raise OutcomeUnknown(
                f"the erasure is not complete ({failure.message}); repeat the request"
            ) from failure

    async def _purged(self) -> None:
        """Waits until this node has purged its files, which it does by itself."""
        await self._proposer.catch_up(_STEP_S_MAX)
        index = self._engine.meta.purge_index
        while self._engine.status().purged_index < index:
            with self._proposer.unmeasured():  # raises once the node stops
                await asyncio.sleep(_PURGED_POLL_S)


class _Erasure:
    """One attempt to erase a person.

    Attributes:
        has_begun: True once a step was proposed.
    """

    def __init__(
        self,
        proposer: Proposer,
        exports: Exports,
        finder: _Finder,
        clock: Callable[[], float],
        timeout: float,
    ) -> None:
        self._proposer = proposer
        self._exports = exports
        self._finder = finder
        self._clock = clock
        self._deadline = clock() + timeout
        self._marked: set[Subject] = set()
        self._released = 0
        self._kept_by_others = 0
        self._erased_holdings: set[bytes] = set()  # two steps can have the same key
        self._erased_namespaces: set[str] = set()
        self._has_erased = False
        self.has_begun = False

    async def run_patiently(self) -> pb.EraseResponse:
        """Like `run`, but it waits a moment for the settle of the owner's sign-up."""
        until = self._clock() + patience_s(self._deadline - self._clock())
        while self._clock() < until:
            with suppress(ChangeUnderWay):
                return await self.run()
            await asyncio.sleep(_SETTLED_POLL_S)
        return await self.run()

    async def run(self) -> pb.EraseResponse:
        """Searches and erases until nothing is left."""
        for _ in range(_SEARCHES_MAX):
            if (final := await self._search_whole_view()) is not None:
                return self._answer(final.revision)
        raise Overloaded("the owner keeps getting new names; stop its application first")

    def _answer(self, revision: int) -> pb.EraseResponse:
        """Adds this attempt's work to the verdict."""
        answer = self._finder.report
        answer.revision = revision
        answer.released = self._released
        answer.kept_by_others = self._kept_by_others
        answer.erased_holdings = len(self._erased_holdings)
        answer.erased_namespaces.extend(sorted(self._erased_namespaces))
        has_owner = len(answer.owners_not_found) < len(self._finder.person.last_steps)
        has_posts = self._has_erased or answer.past_kept or answer.still_held
        answer.found_nothing = not (has_owner or has_posts)
        return answer

    async def _search_whole_view(self) -> Outcome | None:
        """Like `_search`, but it waits while the node is busy, once it has erased something.

        Releasing many names makes the node compact them, and refuse searches meanwhile. The
        caller's retry would complete the erasure, but report that it has released no name.
        """
        while True:
            try:
                return await self._search()
            except Overloaded:
                if not self.has_begun:
                    raise
            await asyncio.sleep(_BUSY_POLL_S)

    async def _search(self) -> Outcome | None:
        """Erases what one view has. Returns the final outcome, once the erasure is complete."""
        is_clean = True
        proposals = self._exports.pages(self._finder.proposals, self._seconds())
        async with aclosing(proposals):
            async for proposal in proposals:
                if proposal.steps and await self._propose(proposal):
                    return None  # an earlier attempt has completed it; the next view shows the rest
                is_clean = is_clean and not proposal.steps
        if not is_clean:
            return None
        final = None
        for proposal in self._finder.last_proposals():
            final = await self._propose(proposal)
        return final

    async def _propose(self, proposal: _Proposal) -> Outcome | None:
        """Takes steps. Returns the final outcome if a step's owner is completely erased."""
        steps = proposal.steps
        state_keys = [key for step in steps for key in step.state_keys]
        await self._check_names_again(steps)
        marks = [self._finder.mark(subject) for subject in sorted(proposal.found - self._marked)]
        encoded = [*map(encode_command, marks), *map(encode_command, steps)]
        had_begun, self.has_begun = self.has_begun, True
        try:
            decisions = await self._proposer.decide(
                encoded, max(len(steps), len(state_keys)), self._seconds()
            )
        except Unavailable:
            self.has_begun = had_begun  # these steps were certainly not applied
            raise
        self._marked |= proposal.found
        final = None
        for step, decision in zip(steps, decisions[len(marks) :], strict=True):
            released, outcome = erased_step(decision)
            self._released += released
            if outcome is None:
                self._count(step, decision, proposal)
            final = outcome or final
        return final

    async def _check_names_again(self, steps: Iterable[Erase]) -> None:
        """Raises `BelongsToRow` if a row has got one of the names that a step would release.

        The view of the search can be minutes old, and a step of format 1 does not check this.
        """
        names = [
            (key[1:].decode(), step.owner)
            for step in steps
            if not isinstance(step, ExactErase)
            for key in step.state_keys
            if key[:1] == keys.NAME_PREFIX
        ]
        if names and not self._finder.person.row_is_gone:
            await self._proposer.catch_up(self._seconds())
            check = partial(_refuse_names_of_rows, self._finder.person, names)
            await self._proposer.read_in_thread(check, self._deadline)

    def _count(self, step: Erase, decision: Sequence[Outcome], proposal: _Proposal) -> None:
        """Notes for the answer what a step has erased."""
        self._has_erased = True
        for key, outcome in zip(step.state_keys, decision, strict=True):
            if key in proposal.shared_keys and outcome.verdict is Verdict.RELEASED:
                self._kept_by_others += 1
            if key[:1] == keys.HOLDING_PREFIX:
                self._erased_holdings.add(key)
            if key[:1] in (keys.NAME_PREFIX, keys.HOLDING_PREFIX):
                self._erased_namespaces.add(key[1:].partition(b":")[0].decode())

    def _seconds(self) -> float:
        return min(self._deadline - self._clock(), _STEP_S_MAX)


def _refuse_names_of_rows(
    person: ErasedPerson, names_and_owners: Sequence[tuple[str, str]], view: StateView
) -> None:
    records = lookup(view, [name for name, _ in names_and_owners])
    for record, (_, owner) in zip(records, names_and_owners, strict=True):
        if record is not None:
            refuse_name_of_row(person, record, owner)


def _subjects(owners: Iterable[str], scopes: Iterable[str]) -> frozenset[Subject]:
    subjects: list[Subject] = [("owner", owner) for owner in owners]
    subjects += [("scope", scope) for scope in scopes]
    return frozenset(subjects)


class _Finder:
    """Searches one view after another for the steps of an erasure.

    Attributes:
        person: What to erase.
        report: What the last view without steps says: all of the answer but this attempt's work.
    """

    def __init__(self, proposer: Proposer, person: ErasedPerson) -> None:
        self._proposer = proposer
        self._feed = SearchedFeed()
        self._applied_index = 0
        self.person = person
        self.report = pb.EraseResponse()

    def proposals(self, view: StateView) -> Iterator[_Proposal]:
        """Yields each proposal, and one without steps wherever the search pauses.

        The keys of an owner are spread over the whole state. They wait for each other, so that 100
        owners need about 100 steps, and not one step for each key.
        """
        self._applied_index = view.meta.applied_index
        scopes = ErasedScopes(view, self.person, self._proposer.format)
        used_scopes = [each for each in self.person.given_scopes if not scopes.is_empty(each)]
        waiting: list[Found] = []
        for part in batched(self._search(view, scopes), _RESULTS_AT_ONCE, strict=False):
            waiting += filter(None, part)
            if len(waiting) < _RESULTS_AT_ONCE:
                yield _Proposal()
            else:
                yield from self._proposals_for(waiting, used_scopes, scopes.format)
                waiting = []
        yield from self._proposals_for(waiting, used_scopes, scopes.format)

    def last_proposals(self) -> Iterator[_Proposal]:
        """Yields the last steps, after a view that has led to no other step.

        The owners and the scopes that were found get a mark, even if only an older mark shows them.
        """
        found_owners = self.person.last_steps.keys() - self.report.owners_not_found
        found_scopes = self.person.given_scopes.difference(self.report.scopes_not_found)
        # The first owner comes last, so that its last step stands for the whole erasure.
        last_steps = reversed(self.person.last_steps.values())
        for some in batched(last_steps, ERASED_ROWS_MAX, strict=False):
            owners = [step.owner for step in some if step.owner in found_owners]
            yield _Proposal(some, _subjects(owners, found_scopes))

    def mark(self, subject: Subject) -> AbandonPolicy:
        """Returns the command that marks an owner or a scope as found in the latest view."""
        last_step = self.person.last_steps[self.person.first_owner]
        return mark_of(subject, last_step, self._applied_index)

    def _proposals_for(
        self, found: Iterable[Found], used_scopes: Sequence[str], format_: int
    ) -> Iterator[_Proposal]:
        """Yields proposals of up to 64 keys each.

        The whole steps come first, and keep their order: only the owners' own keys lead to the
        unconfirmed holdings of their names.
        """
        ordered = sorted(found, key=lambda each: each.owner if isinstance(each.work, bytes) else "")
        for some in batched(ordered, ERASED_ROWS_MAX, strict=False):  # each has one key
            yield self._proposal(some, used_scopes, format_)

    def _proposal(
        self, found: Iterable[Found], used_scopes: Iterable[str], format_: int
    ) -> _Proposal:
        """Joins the keys of each owner in one step."""
        keys_of: dict[str, list[bytes]] = defaultdict(list)
        for_other_owners = []
        found_owners = set()
        shared_keys = set()
        for owner, work, is_shared, is_for_post in found:
            if not is_for_post:
                found_owners.add(owner)
            if not isinstance(work, bytes):
                for_other_owners.append(work)
                continue
            keys_of[owner].append(work)
            if is_shared:
                shared_keys.add(work)
        steps = []
        for owner, state_keys in keys_of.items():
            step = replace(self.person.last_steps[owner], state_keys=tuple(state_keys))
            if format_ >= 2:
                step = ExactErase(**asdict(step), row_is_gone=self.person.row_is_gone)
            steps.append(step)
        subjects = _subjects(found_owners, used_scopes)
        return _Proposal([*for_other_owners, *steps], subjects, frozenset(shared_keys))

    def _search(self, view: StateView, scopes: ErasedScopes) -> Iterator[Found | None]:
        person = self.person
        is_retry = False
        for some in batched(person.last_steps.values(), _ANSWERS_AT_ONCE, strict=False):
            answer_keys = [keys.outcome_key(id_of(last_step)) for last_step in some]
            is_retry = is_retry or any(view.get_many(answer_keys))
            yield from (None for _ in some)
        # The last steps follow a view in which nothing was left of any owner.
        if is_retry:
            # A retry erases nothing more, even if an owner has a new row. But it must report what
            # stays, as the first answer did.
            yield from (None for _ in search_past(view, person, scopes, self._feed))
        else:
            yield from refuse_during_rollout(view, person)
            is_clean = True
            for found in search(view, person, scopes, self._feed):
                is_clean = is_clean and found is None
                yield found
            if not is_clean:
                return
        self.report = pb.EraseResponse()
        yield from judge(view, person, scopes, self.report)
