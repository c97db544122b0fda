"""Changes of roles are logged at a bounded rate."""

import logging

import pytest

from namestore.server.engines.interface import Role
from namestore.server.engines.raft.role_log import RoleLog


def test_a_storm_of_elections_is_counted_and_its_end_is_logged(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    log = RoleLog("n1", 0.0)
    for term in range(1000):
        for _ in range(2):  # the second call changes nothing
            log.note(Role.FOLLOWER, term, "n2", "a reason", term / 100)
    log.flush(12.0)
    events = [record.msg for record in caplog.records]
    assert len(events) <= 30 + 12 / 2
    assert sum(1 + event.get("left_out", 0) for event in events) == 1000
    assert events[-1]["term"] == 999
