"""Callers that sign up, rename and delete rows with claims, and record what this means for names.

They share one client, so their calls share the messages of its sessions. In the history, a granted
claim registers its new name. Its settlement releases the old name after a commit, and the new name
after a rollback. Callers repeat each call until it is answered, as the protocol requires.
"""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from random import Random
from uuid import uuid4

from namestore import NameRecord, NameStore
from namestore.errors import ClaimNotGranted, OutcomeUnknown, Unavailable
from tests.support.callers import in_thread, note_record
from tests.support.history import Ask, History, Said
from tests.support.linearizability import Violation

PREFIX = "user:c"

_CALLERS = 4
_PAUSE_SECONDS = 0.08
_WAVE_SECONDS, _WAVE_NAMES = 8.0, 16
_ROWS_MAX = 2  # of each caller, so that names become free again
_ROLLBACKS = 0.3
# Longer than any fault.
_ANSWER_SECONDS_MAX = 300.0


@contextmanager
def claiming(
    endpoints: Sequence[str], history: History, database: str, seed: int
) -> Iterator[None]:
    """Runs the callers of one database during a block. The cluster must serve at its end.

    Raises:
        Violation: An answer contradicts what its caller knows, or a claim is left.
    """
    stop = threading.Event()
    with NameStore(endpoints, timeout=3.0) as store:
        callers = [_Caller(store, history, database, f"{seed}/{n}") for n in range(_CALLERS)]
        results = [in_thread(partial(each.run, stop)) for each in callers]
        try:
            yield
        finally:
            stop.set()
        for result in results:
            result()
        if left := _answered(lambda: store.claims.list(database)):
            raise Violation(f"all claims were settled or refused, but these are open: {left}")


class _Caller:
    """One caller, with its rows: the name of each, by its owner."""

    def __init__(self, store: NameStore, history: History, database: str, seed: str) -> None:
        self._store, self._history, self._database = store, history, database
        self._client = f"{database}/{seed}"
        self._random = Random(self._client)
        self._rows: dict[str, str] = {}

    def run(self, stop: threading.Event) -> None:
        """Makes calls until `stop` is set."""
        random, rows = self._random, self._rows
        while not stop.wait(random.expovariate(1 / _PAUSE_SECONDS)):
            wave = int(time.monotonic() / _WAVE_SECONDS)
            name, choice = f"{PREFIX}{wave}-{random.randrange(_WAVE_NAMES)}", random.random()
            if choice < 0.25:
                self._check(name)
            elif not rows or (choice < 0.6 and len(rows) < _ROWS_MAX):
                self._change(uuid4().hex, name)
            else:
                owner = random.choice(list(rows))
                self._change(owner, name if choice < 0.8 and name != rows[owner] else None)

    def _check(self, name: str) -> None:
        with self._history.call(self._client, Ask.LOOKUP, name) as call:
            is_free = _answered(lambda: self._store.check(name))
            call.answer(Said.NOT_FOUND if is_free else Said.NOT_OWNER)  # it names no holder

    def _change(self, owner: str, new: str | None) -> None:
        """Gives a row a new name, or deletes it. Sometimes its transaction rolls back."""
        claim_id, old = uuid4().hex, self._rows.get(owner)
        if not self._claim(claim_id, owner, new, old):
            return
        commits = self._random.random() > _ROLLBACKS
        kept, freed = (new, old) if commits else (old, new)
        ids = {"committed" if commits else "rolled_back": [claim_id]}
        with ExitStack() as stack:
            call = freed and stack.enter_context(
                self._history.call(self._client, Ask.RELEASE, freed, owner, f"{claim_id}/settle")
            )
            _answered(lambda: self._store.claims.settle(self._database, **ids))
            if call:
                call.answer(Said.RELEASED)
        self._rows.pop(owner, None)
        if kept:
            self._rows[owner] = kept
            self._expect_confirmed(kept, owner)

    def _claim(self, claim_id: str, owner: str, new: str | None, old: str | None) -> bool:
        """Returns whether the claim was granted."""
        names = [new] if new else []

        def claim() -> NameRecord | None:
            return self._store.claims.claim(
                claim_id, self._database, owner, names=names, old_name=old
            )

        if new is None:
            _answered(claim)
            return True
        with self._history.call(self._client, Ask.REGISTER, new, owner, claim_id) as call:
            try:
                record = _answered(claim)
            except ClaimNotGranted as taken:
                holder = taken.record
                call.answer(Said.TAKEN, taken.result.revision, holder.owner, holder.create_revision)
                return False
            assert record is not None
            call.answer(Said.GRANTED, record.create_revision)
        return True

    def _expect_confirmed(self, name: str, owner: str) -> None:
        with self._history.call(self._client, Ask.LOOKUP, name) as call:
            record = _answered(lambda: self._store.lookup(name))
            note_record(call, record)
        if record is None or record.pending or record.owner != owner:
            raise Violation(f"the row of {owner} has {name}, but the registry has {record}")


def _answered[T](call: Callable[[], T]) -> T:
    """Repeats a call until the cluster answers it."""
    ends = time.monotonic() + _ANSWER_SECONDS_MAX
    while time.monotonic() < ends:
        with suppress(OutcomeUnknown, Unavailable):
            return call()
        time.sleep(_PAUSE_SECONDS)
    raise Violation(f"a call got no answer within {_ANSWER_SECONDS_MAX:g} s")
