"""`Erase`: finds the rows with an owner's data, and proposes them step by step.

The search reads a view like an export does, so other calls continue. `search` knows
the rows.

Invariants: the call answers only after a whole view had no such row, and reports what stays in that
view. An error says "not applied" only if no step was.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import batched

from msgspec.structs import asdict, replace

from namestore.api.limits import EXAMPLES_MAX, SCOPES_MAX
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
    Erase,
    ExactErase,
    encode_command,
    sent_by,
)
from namestore.server.core.erasure import mark_of
from namestore.server.core.queries import decided_before, lookup
from namestore.server.core.values import Outcome
from namestore.server.engines.interface import Engine
from namestore.server.rpc.requests import erase_command, erased_scopes, other_owners
from namestore.server.rpc.responses import erased_step
from namestore.server.service.erasure.person import ErasedPerson
from namestore.server.service.erasure.scopes import ErasedScopes
from namestore.server.service.erasure.search import (
    Found,
    SearchedFeed,
    refuse_during_rollout,
    refuse_name_of_row,
    search,
    search_past,
)
from namestore.server.service.export import Exports
from namestore.server.service.pending import patience_s
from namestore.server.service.policy_rollout import Proposer
from namestore.server.service.write_path import engine_timeout
from namestore.server.storage.interfaces import StateView
from namestore.v1 import registry_pb2 as pb

# The search pauses after this many results. Each stands for a row, or a few small ones.
_RESULTS_AT_ONCE = 2000
# An erasure needs three searches: for names, for other rows, and one that finds nothing. It needs
# more only if the owner gets new names meanwhile.
_SEARCHES_MAX = 10
_STEP_S_MAX = 5.0
_PURGED_POLL_S = _SETTLED_POLL_S = 0.1
_BUSY_POLL_S = 0.25

# The steps that are proposed together, each with the erased owner for which it works.
_Proposal = Sequence[tuple[str, Erase]]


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
        self,
        request: pb.EraseRequest,
        timeout: float,
        by: str = "",
        may_read: Callable[[str], bool] = lambda _name: True,
    ) -> pb.EraseResponse:
        """Releases the names of a person's owners, and removes their data from the state.

        `may_read` says whether the caller may read the history of a name.
        """
        with self._proposer.unmeasured("Erase"):
            command = sent_by(erase_command(request), by)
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
                may_read=may_read,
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
        self._released = 0
        self._erased_holdings = 0
        self._erased_namespaces: set[str] = set()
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
                response = self._finder.report
                response.revision = final.revision
                response.released = self._released
                response.erased_holdings = self._erased_holdings
                response.erased_namespaces.extend(sorted(self._erased_namespaces))
                return response
        raise Overloaded("the owner keeps getting new names; stop its application first")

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
                if proposal and await self._propose(proposal):
                    return None  # an earlier attempt has completed it; the next view shows the rest
                is_clean = is_clean and not proposal
        if not is_clean:
            return None
        # The first owner comes last, so that its last step stands for the whole erasure.
        last_steps = reversed(self._finder.person.last_steps.items())
        final = None
        for some in batched(last_steps, ERASED_ROWS_MAX, strict=False):
            final = await self._propose(some)
        return final

    async def _propose(self, proposal: _Proposal) -> Outcome | None:
        """Takes steps. Returns the final outcome if a step's owner is completely erased."""
        steps = [step for _, step in proposal]
        state_keys = [key for step in steps for key in step.state_keys]
        await self._check_names_again(steps)
        finder = self._finder
        unmarked = {owner for owner, step in proposal if step.state_keys} - finder.marked
        marks = [mark_of(finder.person.last_steps[owner]) for owner in sorted(unmarked)]
        encoded = [*map(encode_command, marks), *map(encode_command, steps)]
        had_begun, self.has_begun = self.has_begun, True
        try:
            decisions = await self._proposer.decide(
                encoded, max(len(steps), len(state_keys)), self._seconds()
            )
        except Unavailable:
            self.has_begun = had_begun  # these steps were certainly not applied
            raise
        finder.marked |= unmarked
        final = None
        for step, decision in zip(steps, decisions[len(marks) :], strict=True):
            released, outcome = erased_step(decision)
            self._released += released
            if outcome is None:
                self._count(step.state_keys)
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
            check = partial(_refuse_names_of_rows, names)
            await self._proposer.read_in_thread(check, self._deadline)

    def _count(self, state_keys: Sequence[bytes]) -> None:
        """Notes for the answer what a step has erased."""
        for key in state_keys:
            if key[:1] == keys.HOLDING_PREFIX:
                self._erased_holdings += 1
            if key[:1] in (keys.NAME_PREFIX, keys.HOLDING_PREFIX):
                self._erased_namespaces.add(key[1:].partition(b":")[0].decode())

    def _seconds(self) -> float:
        return min(self._deadline - self._clock(), _STEP_S_MAX)


def _refuse_names_of_rows(names_and_owners: Sequence[tuple[str, str]], view: StateView) -> None:
    records = lookup(view, [name for name, _ in names_and_owners])
    for record, (_, owner) in zip(records, names_and_owners, strict=True):
        if record is not None:
            refuse_name_of_row(record, owner)


class _Finder:
    """Searches one view after another for the steps of an erasure.

    Attributes:
        person: What to erase.
        marked: The owners of which this attempt or an earlier one has erased something; see
            `mark_of`.
        report: What the last view without steps says: all of the answer but this attempt's work.
    """

    def __init__(self, proposer: Proposer, person: ErasedPerson) -> None:
        self._proposer = proposer
        self._feed = SearchedFeed()
        self.person = person
        self.marked: set[str] = set()
        self.report = pb.EraseResponse()

    def proposals(self, view: StateView) -> Iterator[_Proposal]:
        """Yields the steps of each proposal: none if a part of the search has found none."""
        format_ = self._proposer.format
        results = self._search(view, format_)
        for part in batched(results, _RESULTS_AT_ONCE, strict=False):
            found = [each for each in part if each is not None]
            if not found:
                yield ()
            for some in batched(found, ERASED_ROWS_MAX, strict=False):  # each has one key
                yield self._proposal(some, format_)

    def _proposal(self, found: Iterable[Found], format_: int) -> _Proposal:
        """Joins the keys of each owner in one step."""
        keys_of: dict[str, list[bytes]] = defaultdict(list)
        for_posts = []
        for owner, work in found:
            if isinstance(work, bytes):
                keys_of[owner].append(work)
            else:
                for_posts.append((owner, work))
        proposal = []
        for owner, state_keys in keys_of.items():
            step = replace(self.person.last_steps[owner], state_keys=tuple(state_keys))
            if format_ >= 2:
                step = ExactErase(**asdict(step), row_is_gone=self.person.row_is_gone)
            proposal.append((owner, step))
        return [*proposal, *for_posts]

    def _search(self, view: StateView, format_: int) -> Iterator[Found | None]:
        person = self.person
        scopes = ErasedScopes(view, person, format_)
        completed = set()
        for owner, last_step in person.last_steps.items():
            if owner not in self.marked and any(decided_before(view, mark_of(last_step))):
                self.marked.add(owner)
            if any(decided_before(view, last_step)):
                completed.add(owner)
            yield None
        # The last steps follow a view in which nothing was left of any owner.
        if completed:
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
        report = self.report = pb.EraseResponse()
        yield from _report_what_stays(scopes, report)
        if self.marked or report.past_kept or report.still_held:
            report.found_nothing = False
        elif not completed:  # else a node of an older release may have erased without a mark
            report.found_nothing = True
        if len(person.last_steps) > 1:
            unmarked = (owner for owner in person.last_steps if owner not in self.marked)
            report.owners_not_found.extend(unmarked)


def _report_what_stays(scopes: ErasedScopes, report: pb.EraseResponse) -> Iterator[None]:
    """Fills in what stays in the scopes, after a search. Yields wherever the caller may pause."""
    for post in scopes.shown_posts():
        if post is not None:
            report.past_kept += 1
            examples = report.past_kept_examples
            if len(examples) < EXAMPLES_MAX and post.name not in examples:
                examples.append(post.name)
        yield None
    report.complete = not report.past_kept
    for name in scopes.held_names():
        if name is not None:
            report.still_held += 1
            if report.still_held <= EXAMPLES_MAX:
                report.still_held_examples.append(name)
        yield None
    unsearched = set()
    for scope in scopes.unsearched():
        if scope is not None:
            unsearched.add(scope)
        yield None
    report.unsearched_scopes.extend(sorted(unsearched)[:SCOPES_MAX])
