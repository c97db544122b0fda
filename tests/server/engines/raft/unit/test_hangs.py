"""A thread hangs only if it does not run at all."""

import itertools
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from namestore.server.engines.raft.hangs import HANGS_AFTER_S, HangDetector
from tests.support.eventually import eventually


def test_a_blocked_thread_hangs_until_its_next_turn() -> None:
    detector, times = HangDetector(), itertools.count(step=HANGS_AFTER_S)
    with ThreadPoolExecutor(1) as thread:
        thread.submit(detector.note_turn).result()
        assert not detector.hangs(-2.0)
        assert not detector.hangs(-1.0)
        eventually(lambda: detector.hangs(next(times)), "it hangs")
        thread.submit(detector.note_turn).result()
        assert not detector.hangs(next(times))


@pytest.mark.skipif(sys.platform != "linux", reason="needs the processor time of another thread")
def test_a_busy_thread_does_not_hang_however_long_its_turn_is() -> None:
    detector = HangDetector()
    detector.note_turn()
    for minute in range(3):
        works_until = time.thread_time() + 0.001
        while time.thread_time() < works_until:
            pass
        assert not detector.hangs(60.0 * minute)
