"""Runs callers while a cluster changes, and checks their calls."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from namestore import NameStore
from namestore.client.values.health import why_not_ready
from namestore.localcluster import LocalCluster
from tests.support.cluster import SERVE_SECONDS, environment_of, judge
from tests.support.eventually import eventually
from tests.support.history import History, Operation, read_operations
from tests.support.linearizability import Violation
from tests.system.upgrade.releases import Release

_LOOK_EVERY_SECONDS = 0.2


@dataclass
class Run:
    """One run.

    Attributes:
        path: An empty directory.
        rate: Number of names that callers register per second.
        calm_seconds: Time before the first change, for comparison.
        timeout_seconds: A call fails if it has no answer after this time.
        history: The calls.
        steps: Start time and description of each step.
    """

    path: Path
    rate: int
    calm_seconds: float
    timeout_seconds: float
    history: History = field(default_factory=lambda: History(time.monotonic))
    steps: list[tuple[float, str]] = field(default_factory=list)

    def begin(self, step: str) -> None:
        """Records and prints a step."""
        now = time.monotonic()
        self.steps.append((now, step))
        sys.stdout.write(f"{now - self.steps[0][0]:5.1f} s  {step}\n")
        sys.stdout.flush()

    @contextmanager
    def callers(self, cluster: LocalCluster, *releases: Release) -> Iterator[None]:
        """Runs a process of callers with each release during the `with` block."""
        self.begin("nothing changes")  # before the first call, so that each call has a step
        rate = self.rate // len(releases)
        callers = [
            _Callers(release, self.path / f"callers-{number}", cluster, rate, self.timeout_seconds)
            for number, release in enumerate(releases)
        ]
        try:
            # On a busy machine, starting Python can take longer than the whole first change.
            wait(lambda: all(each.has_started() for each in callers), "the callers have started")
            time.sleep(self.calm_seconds)
            yield
            for each in callers:
                each.stop()
            for each in callers:
                self.history.operations += each.heard()
        finally:
            for each in callers:
                each.end()

    def verdict(self, cluster: LocalCluster) -> str:
        """Checks the history. Returns a summary of the calls."""
        heard = list(self.history.operations)
        judge(cluster, self.history)
        changes_at = self.steps[1][0]
        slowest = max(heard, key=_seconds)
        during = [step for began, step in self.steps if began <= slowest.returned][-1]
        calm = max((_seconds(each) for each in heard if each.returned < changes_at), default=0.0)
        return (
            f"{len(heard):,} calls, none failed; longest pause: {_seconds(slowest):.2f} s "
            f"({during}), and {calm:.2f} s before the changes"
        )


class _Callers:
    """A process of callers."""

    def __init__(
        self, release: Release, path: Path, cluster: LocalCluster, rate: int, timeout: float
    ) -> None:
        self._release, self._heard, self._log = release, path, path.with_suffix(".log")
        arguments = cluster.endpoints, path.name, rate, timeout, path
        command = release.command("tests.system.upgrade.callers", *map(str, arguments))
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                env=environment_of(cluster),
            )

    def has_started(self) -> bool:
        """Whether the calls have begun, or the process has failed, which `heard` reports."""
        return self._heard.exists() or self._process.poll() is not None

    def stop(self) -> None:
        """Tells the callers to make no more calls."""
        assert self._process.stdin is not None
        self._process.stdin.close()

    def heard(self) -> list[Operation]:
        """Waits for the last answers. Raises `Violation` if a call failed."""
        code, log = self._process.wait(SERVE_SECONDS), self._log.read_text()
        if code or log:
            raise Violation(f"a call of {self._release.name} failed:\n{log[-3000:]}")
        return read_operations(self._heard)

    def end(self) -> None:
        """Ends the process if it still runs."""
        self._process.kill()
        self._process.wait()


def wait(condition: Callable[[], bool], what: str) -> None:
    """Waits for a condition that needs calls to the nodes, so it checks less often."""
    eventually(condition, what, SERVE_SECONDS, _LOOK_EVERY_SECONDS)


def wait_until_ready(store: NameStore) -> None:
    """Waits until any node can be stopped without an interruption."""
    wait(lambda: not why_not_ready(store.cluster.status()), "ready for the next node")


def _seconds(operation: Operation) -> float:
    return operation.returned - operation.called
