"""What the benchmark needs from each system.

A sign-up has two writes: `claim` takes the name, and `settle` confirms it. A call raises
`BenchmarkError` if its answer is wrong, so a system cannot be fast by failing.
"""

from typing import Protocol

from benchmarks.processes import BenchmarkError

# The leader or the primary is in HOME. NEAR is the nearest other region.
REGIONS = HOME, NEAR, FAR = "us", "eu", "ap"
CALL_SECONDS = 30.0
# etcd's defaults, which namestore also gets. Its own election timeout is shorter.
HEARTBEAT_MS, ELECTION_TIMEOUT_MS = 100, 1000


class Client(Protocol):
    """A blocking client, as a worker of Django has it."""

    def register(self, name: str, owner: str) -> None: ...
    def claim(self, name: str, owner: str) -> None: ...
    def settle(self, name: str, owner: str) -> None: ...
    def look_up(self, name: str) -> None: ...
    def close(self) -> None: ...


class SharedClient(Protocol):
    """An asyncio client that all tasks of a process share."""

    async def claim(self, name: str, owner: str) -> None: ...
    async def settle(self, name: str, owner: str) -> None: ...
    async def post(self, title: str, name: str, owner: str) -> None: ...
    async def look_up(self, name: str) -> None: ...
    async def close(self) -> None: ...


class Cluster(Protocol):
    """A system that replaces its leader by itself."""

    def leader(self) -> str: ...
    def kill(self, node: str) -> object: ...
    def pause(self, node: str) -> None: ...
    def restart(self, node: str) -> None: ...
    def failover_client(self) -> Client: ...


def expect(is_right: object, name: str) -> None:
    """Raises `BenchmarkError` unless the answer about a name is right."""
    if not is_right:
        raise BenchmarkError(f"a call about {name} got a wrong answer")
