"""Whether a log and a state belong together."""

from __future__ import annotations

from pathlib import Path

import pytest

from namestore.core.keys import META_KEY
from namestore.core.values import StateMeta, encode_meta
from namestore.errors import DiskDamaged
from namestore.storage.data_dir import reconcile
from namestore.storage.interfaces import LogEntry
from tests.support.memory_stores import MemoryLog, MemoryState


def _log(first: int, last: int, term: int = 1, commit: int | None = None) -> MemoryLog:
    log = MemoryLog()
    if first > 1:
        log.reset(first - 1, term)
    log.append([LogEntry(b"x", index, term) for index in range(first, last + 1)])
    log.save_commit(log.commit_index if commit is None else commit)
    log.sync()
    return log


def _state(applied: int, term: int = 1) -> MemoryState:
    state = MemoryState()
    if applied:
        meta = StateMeta(applied_index=applied, applied_term=term)
        state.write({META_KEY: encode_meta(meta)}, meta)
        state.flush()
    return state


def _installed(applied: int, term: int = 1) -> MemoryState:
    """A state that is the snapshot it was installed from."""
    state = MemoryState()
    source = _state(applied, term).checkpoint()
    state.disk.directories[Path("in")] = {"table": source.read(0, 0, source.files()[0].size)}
    state.install(Path("in"))
    return state


@pytest.mark.parametrize(
    ("log", "applied"),
    (
        (MemoryLog(), 0),
        (_log(1, 10), 0),
        (_log(1, 10), 10),
        (_log(4, 10), 3),
        (_log(4, 3), 3),
    ),
)
def test_a_state_within_its_log_is_fine(log: MemoryLog, applied: int) -> None:
    """From just before the first entry to the last one; the log itself does not change."""
    before = log.first_index, log.last_index
    reconcile(log, _state(applied))
    assert (log.first_index, log.last_index) == before
    assert log.commit_index >= applied


def test_what_was_applied_was_committed() -> None:
    """A commit index that had not reached the disk is put right."""
    log = _log(1, 10, commit=2)
    reconcile(log, _state(7))
    assert log.commit_index == 7


@pytest.mark.parametrize("log", (_log(1, 10), _log(1, 10, term=2), MemoryLog()))
def test_the_log_goes_on_from_an_installed_snapshot(log: MemoryLog) -> None:
    """A crash between installing a snapshot and telling the log: it is told now, durably."""
    reconcile(log, _installed(20, term=3))
    log.crash()
    assert (log.first_index, log.last_index, log.last_term) == (21, 20, 3)
    assert log.commit_index == 20


def test_a_snapshot_replaces_entries_of_another_term() -> None:
    """An uncommitted tail that contradicts the snapshot goes."""
    log = _log(1, 10, term=1, commit=3)
    reconcile(log, _installed(8, term=2))
    assert (log.first_index, log.last_index, log.last_term) == (9, 8, 2)


def test_entries_after_a_snapshot_that_agrees_are_kept() -> None:
    """Raft paper, figure 13, step 6: the same entry in the log means that what follows is good."""
    log = _log(1, 10, commit=3)
    reconcile(log, _installed(8))
    assert (log.first_index, log.last_index, log.commit_index) == (1, 10, 8)


# Log, state, and the finding in the error.
CONTRADICTIONS = {
    "a gap": (_log(4, 10), _state(2), r"ends at entry 2, and the log begins at 4.*--wipe"),
    "a log that lost its end": (_log(1, 10), _state(12), "applied entry 12 of term 1"),
    "another term": (_log(1, 10, term=3), _state(8, term=2), "applied entry 8 of term 2"),
    "a snapshot against committed entries": (
        _log(1, 10, commit=9),
        _installed(8, term=2),
        "committed it with term 1",
    ),
}


@pytest.mark.parametrize("case", CONTRADICTIONS)
def test_a_state_that_contradicts_its_log_is_refused(case: str) -> None:
    """Entries are missing, or the log is not the one that produced this state."""
    log, state, finding = CONTRADICTIONS[case]
    with pytest.raises(DiskDamaged, match=finding):
        reconcile(log, state)
