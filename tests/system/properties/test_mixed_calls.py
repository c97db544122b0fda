"""Random histories keep every promise, and get the same answers from Raft and from PostgreSQL."""

import re
from collections.abc import Iterator
from operator import attrgetter
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from namestore import NameStore
from namestore.errors import NamestoreError
from namestore.server.core.values import Outcome, Verdict
from namestore.server.service import background, pending, policy_rollout
from tests.support.postgres import Postgres
from tests.support.served_node import registry
from tests.system.properties.mixed_calls import Driver

pytestmark = [pytest.mark.slow, pytest.mark.full]

_STEPS = 70
# Only times and request ids may differ, and the revision at which a policy refuses a name.
_INCIDENTAL = re.compile(
    r"datetime\.datetime\(.*?\)|\d{4}-\d\d-\d\d[ T:.\dZ]*"
    r"|request_id=b(['\"])(?:\\.|[^\\])*?\1|\brevision=\d+"
)


class Both:
    """A client that makes each call at two registries, and compares their answers.

    Attributes:
        steps_allowed: How many steps of a rollout each registry may take in a call.
        steps_left: How many of them are left in the present call.
    """

    def __init__(self, *clients: NameStore) -> None:
        self._clients = clients
        self.steps_allowed = self.steps_left = 0

    def allow_steps(self, count: int) -> None:
        self.steps_allowed = count

    def __getattr__(self, method: str) -> Any:
        def ask(client: NameStore, *arguments: Any, **options: Any) -> Any:
            self.steps_left = self.steps_allowed
            try:
                answer = attrgetter(method)(client)(*arguments, **options)
            except NamestoreError as error:
                return error
            return list(answer) if method == "list" else answer

        def call(*arguments: Any, **options: Any) -> Any:
            first, second = (ask(client, *arguments, **options) for client in self._clients)
            assert _INCIDENTAL.sub("", repr(first)) == _INCIDENTAL.sub("", repr(second))
            if isinstance(first, NamestoreError):
                raise first
            return first

        return call


@pytest.fixture
def both(tmp_path: Path, postgres: Postgres, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """Rollouts pass one name with each step, and stand still until a call continues them."""
    take = policy_rollout.take

    async def take_if_allowed(*arguments: Any) -> Outcome:
        made.steps_left -= 1
        return await take(*arguments) if made.steps_left >= 0 else Outcome(Verdict.STALE_FENCE, 0)

    monkeypatch.setattr(policy_rollout, "take", take_if_allowed)
    monkeypatch.setattr(policy_rollout, "STEP_NAMES_MAX", 1)
    monkeypatch.setattr(pending, "_PATIENCE_S_MAX", 0.01)  # no settle is on its way
    monkeypatch.setattr(background.Housekeeping, "_continue_rollouts", AsyncMock(return_value=1))
    with registry(tmp_path, "") as raft, registry(tmp_path, postgres.new_database()) as database:
        made = Both(raft, database)
        yield made


@pytest.mark.timeout(900)  # on a busy machine
def test_both_engines_keep_the_promises_and_answer_alike(both: Any) -> None:
    for seed in range(16):
        driver = Driver(both, seed, both.allow_steps)
        try:
            driver.run(_STEPS)
        except Exception as error:
            error.add_note(f"seed {seed}, after:\n" + "\n".join(map(repr, driver.steps)))
            raise
