"""What the benchmark needs from each way of calling a system."""

import time
from collections.abc import Iterator, Sequence
from typing import Any

from benchmarks.features.inputs import Job
from benchmarks.processes import BenchmarkError

PAYLOAD = b"dark theme"
RESERVATION_SECONDS = 3600
DATABASE = "benchmark"


class Interface:
    """A way of calling a system. It has a method for each of the `FEATURES` that it offers.

    A method returns what the system has answered. If reading that answer is no part of the job, as
    for the output of a command, the method returns an iterator, which is read after the timing.
    """

    # Whether each call starts a process, so that there are fewer calls.
    starts_processes = False

    def offers(self, feature: str) -> bool:
        return hasattr(self, feature)

    def measure(self, feature: str, job: Job) -> float:
        """Makes the calls, and returns their seconds. A wrong answer raises `BenchmarkError`."""
        seconds, answers = self.call(feature, job.calls)
        for arguments, answer, right in zip(job.calls, answers, job.answers, strict=True):
            if _comparable(answer) != _comparable(right):
                raise BenchmarkError(f"{feature}{arguments!r:.200} has answered {answer!r:.200}")
        return seconds

    def call(self, feature: str, calls: Sequence[Sequence[Any]]) -> tuple[float, Sequence[object]]:
        """Returns the seconds that the calls take one after the other, and their answers."""
        method, began = getattr(self, feature), time.perf_counter()
        answers = [method(*arguments) for arguments in calls]
        return time.perf_counter() - began, answers

    def close(self) -> None:
        """Ends its connections and its processes."""


def _comparable(answer: object) -> object:
    return sorted(answer) if isinstance(answer, list | Iterator) else answer
