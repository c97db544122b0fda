"""Holds back the settles of sign-ups, and records the calls that callers wait for."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from namestore import NameStore
from namestore.client.backlog import Backlog
from namestore.client.transport.channel import Channel


class LateSettles:
    """The calls of all clients. A stale read has "stale " before its name."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.may_settle = threading.Event()

    def waited_for(self) -> list[str]:
        """Returns the calls since the last time."""
        calls, self.calls = self.calls, []
        return calls

    def let_go(self) -> None:
        """Lets the background work until nothing is due."""
        self.may_settle.set()
        for thread in threading.enumerate():
            if thread.name == "namestore-settle":
                thread.join()
        self.may_settle.clear()


@contextmanager
def late_settles(*clients: Any) -> Iterator[LateSettles]:
    """In this block, the background is like that of a paused process. `clients` do not wait."""
    late, work, call = LateSettles(), Backlog._work, Channel.call

    def held(*args: Any) -> None:
        assert late.may_settle.wait(60)
        work(*args)

    def recorded(channel: Channel, method: Any, request: Any, *args: Any) -> Any:
        late.calls.append("stale " * (getattr(request, "consistency", 0) > 0) + method.name)
        return call(channel, method, request, *args)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Backlog, "_work", held)
        patch.setattr(Channel, "call", recorded)
        for each in clients:
            own = each._names if isinstance(each, NameStore) else each
            patch.setattr(own._dispatcher, "waits_for_settle", False)
        try:
            yield late
        finally:
            late.let_go()
