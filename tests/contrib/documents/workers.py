"""Processes that use the library of one language, and that a test leads from step to step.

A step is a request to the store or to the registry. The workers wrap these from outside, so the
libraries have no hooks. A worker runs many jobs at once, and so one signal can hit each of them at
another step. It reads and prints lines of JSON.
"""

import io
import json
import signal
import subprocess
import threading
from collections.abc import Mapping, Sequence
from itertools import count
from queue import SimpleQueue
from typing import Any, Literal, Self

from bson import json_util

# Long enough for slow machines and for a failover. Only ends tests that hang.
TIMEOUT_SECONDS = 120

# What happens to a request. "repeat": the driver sends it again after it has worked. "lose": it
# works, but the caller gets an error. "delay": the caller gets an error, and it arrives at the end.
Reply = Literal["go", "repeat", "lose", "delay"]


class Job:
    """A call of `UniqueNames`.

    Attributes:
        step: The request that it waits to send, or "end" after the last. None: it has finished.
        outcome: "done", or the name and the message of its error.
    """

    def __init__(self, worker: Worker, number: int) -> None:
        self._worker, self._number = worker, number
        self.messages: SimpleQueue[dict[str, str]] = SimpleQueue()
        self.step: str | None = None
        self.outcome = ""

    def go(self, reply: Reply = "go") -> None:
        """Takes one step."""
        self.send(reply=reply)

    def go_to(self, *steps: str) -> None:
        """Goes on until the job waits before such a step, or has ended."""
        while self.step not in (*steps, "end", None):
            self.go()

    def send(self, **message: object) -> None:
        """Sends a message, and waits for the answer."""
        self._worker.write({"job": self._number, **message})
        answer = self.messages.get(timeout=TIMEOUT_SECONDS)
        assert answer, "the worker has ended"
        self.step, self.outcome = answer.get("step"), answer.get("outcome", "")


class Worker:
    """A running process. Threads can share it."""

    def __init__(self, command: Sequence[object]) -> None:
        self._process = subprocess.Popen(
            [str(word) for word in command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            bufsize=0,
        )
        self._jobs: dict[int, Job] = {}
        self._numbers = count()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        self._process.stdin.close()

    def start(self, **order: object) -> Job:
        """Starts a job, and waits for its first step. Without `stepwise`, waits for its outcome."""
        number = next(self._numbers)
        job = self._jobs[number] = Job(self, number)
        job.send(**order)
        return job

    def write(self, message: Mapping[str, Any]) -> None:
        self._process.stdin.write(f"{json_util.dumps(message)}\n".encode())  # short, so atomic

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self._reader.join()

    def pause(self) -> None:
        self._process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        self._process.send_signal(signal.SIGCONT)

    def _read(self) -> None:
        with io.BufferedReader(self._process.stdout) as lines:
            for message in map(json.loads, lines):
                self._jobs[message["job"]].messages.put(message)
        for job in list(self._jobs.values()):
            job.messages.put({})
