"""The real registry against applications that follow the protocol of claims, under a full policy.

`test_claims_protocol.py` explores every interleaving of a model. This test runs long random
histories, with spellings, look-alikes, limits and savepoints. It knows only the rows, and nothing
of how the registry keeps claims.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import combinations, count

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from namestore.core import integrity, queries
from namestore.core.commands import Candidate, Claim, PutNamespace, Settle
from namestore.core.policy import HoldBack, Policy, Profile
from namestore.core.values import Outcome, Verdict, encode_policy
from namestore.server.service import policy_check
from tests.support.registry_driver import RegistryDriver

# The first four look alike. "Il" and "il" are spellings of one name, but only one looks like "ll".
LABELS = ("ll", "l1", "1l", "Il", "il", "xy")
ROWS = ("eu1", "eu2", "eu3", "us1")
TRANSACTIONS = ("eu-a", "eu-b", "us-a")


@dataclass
class Write:
    """A change in an open transaction. An empty label deletes the row."""

    claim_id: str
    row: str
    label: str


@dataclass
class Databases:
    """The committed rows and ids of claims, and the open transactions."""

    rows: dict[str, str] = field(default_factory=dict)
    ids: set[str] = field(default_factory=set)
    open: dict[str, list[Write]] = field(default_factory=lambda: {t: [] for t in TRANSACTIONS})


class Applications(RuleBasedStateMachine):
    @initialize(seconds=st.sampled_from((0, 3600)), look_alikes=st.booleans())
    def begin(self, seconds: int, look_alikes: bool) -> None:
        self.registry, self.databases, self.numbers = RegistryDriver(), Databases(), count()
        self.look_alikes = look_alikes
        policy = Policy(
            profile=Profile.USERNAME,
            look_alikes=look_alikes,
            hold_back=HoldBack.fixed(seconds),
            redirect_after_rename=seconds > 0,
            names_per_owner_max=1,
        )
        policy_check.compiled(encode_policy(policy))
        self.registry.decide(PutNamespace(b"put", "user", encode_policy(policy), 0))

    @rule(
        transaction=st.sampled_from(TRANSACTIONS),
        changes=st.lists(
            st.tuples(st.sampled_from(ROWS), st.sampled_from(("", *LABELS))), min_size=1, max_size=4
        ),
    )
    def write(self, transaction: str, changes: list[tuple[str, str]]) -> None:
        for row, label in changes:
            self._write(transaction, row, label)

    def _write(self, transaction: str, row: str, label: str) -> None:
        databases, database = self.databases, transaction[:2]
        own = databases.open[transaction]
        others = [w.row for writes in databases.open.values() if writes is not own for w in writes]
        old = (databases.rows | {write.row: write.label for write in own}).get(row, "")
        if not row.startswith(database) or row in others or old == label:
            return
        visible = [each for each in sorted(databases.ids) if each.startswith(database)]
        claim = Claim(
            f"{database}{next(self.numbers)}",
            database,
            row,
            (Candidate(f"user:{label}"),) if label else (),
            old and f"user:{old}",
            (*visible, *(write.claim_id for write in own)),
        )
        book = policy_check.rulebook(self.registry.view(), [claim.any_name])
        self.registry.clock_ms += 1
        (outcome,) = self.registry.decide(policy_check.check(book, claim, 0).command)
        if outcome.verdict is Verdict.CLAIMED:
            own.append(Write(claim.claim_id, row, label))
        else:
            self._check_refusal(outcome, row, label)

    def _check_refusal(self, outcome: Outcome, row: str, label: str) -> None:
        """Without open claims or hold-backs, only the name of another row is a reason."""
        if outcome.verdict is not Verdict.HELD_BACK and not self.registry.meta.claim_count:
            rows = self.databases.rows
            assert any(self._conflict(label, rows[each]) for each in rows if each != row)

    @rule(transaction=st.sampled_from(TRANSACTIONS), kept=st.integers(0, 3))
    def roll_back(self, transaction: str, kept: int) -> None:
        del self.databases.open[transaction][kept:]

    @rule(transaction=st.sampled_from(TRANSACTIONS))
    def commit(self, transaction: str) -> None:
        databases = self.databases
        for write in databases.open[transaction]:
            databases.ids.add(write.claim_id)
            databases.rows[write.row] = write.label
        databases.rows = {row: label for row, label in databases.rows.items() if label}
        databases.open[transaction] = []

    @rule(places=st.lists(st.integers(0, 9), min_size=1, max_size=5))
    def settle(self, places: list[int]) -> None:
        """Settles some claims whose transactions have ended, in any order."""
        databases = self.databases
        busy = {write.claim_id for writes in databases.open.values() for write in writes}
        for place in places:
            ended = [c for c in queries.open_claims(self.registry.view()) if c.claim_id not in busy]
            if ended:
                claim = ended[place % len(ended)]
                item = claim.claim_id, claim.claim_id in databases.ids
                self.registry.decide(Settle((item,), claim.database))
                databases.ids.discard(claim.claim_id)

    def _conflict(self, one: str, other: str) -> bool:
        look_alike = self.look_alikes and {one, other} <= set(LABELS[:4])
        return look_alike or one.lower() == other.lower()

    @invariant()
    def rows_differ_and_settled_names_equal_them(self) -> None:
        rows, view = self.databases.rows, self.registry.view()
        assert not any(self._conflict(*pair) for pair in combinations(rows.values(), 2))
        records = {record.name: record for record in queries.records(view, "")}
        assert {f"user:{label.lower()}" for label in rows.values()} <= records.keys()
        for record in records.values():
            if not record.pending:
                assert f"user:{rows.get(record.owner)}" == record.display_name
                assert record.counts_for_owner

    @invariant()
    def the_state_is_consistent(self) -> None:
        view = self.registry.view()
        integrity.check(view, view.meta)
        times = [claim.time_ms for claim in queries.open_claims(view)]
        assert (view.meta.claim_count, view.meta.oldest_claim_ms) == (
            len(times),
            min(times, default=0),
        )

    def teardown(self) -> None:
        if hasattr(self, "databases"):
            for transaction in TRANSACTIONS:
                self.commit(transaction)
            while self.registry.meta.claim_count:
                self.settle([7])
                self.rows_differ_and_settled_names_equal_them()
            assert len(self.registry.names()) == len(self.databases.rows)


TestApplications = Applications.TestCase
TestApplications.settings = settings(stateful_step_count=25, phases=["generate"])
