"""Ctrl-C, or any other signal that raises, at any instruction of a call: the client goes on."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from operator import attrgetter
from pathlib import Path

import pytest

from namestore import NameStore, embedded, errors
from tests.support.eventually import eventually
from tests.support.interrupted_calls import interrupted_calls
from tests.support.served_node import ServedNode, served_node

WAIT = 30.0

CALLS: dict[str, Callable[[NameStore], object]] = {
    "lookup": lambda store: store.lookup("user:a"),
    "list": lambda store: list(store.list("user:")),
    "register_many": lambda store: store.register_many(["user:a", "user:b"]),
    "export": lambda store: list(store.export("user:")),
    "watch": lambda store: store.watch("user:").close(),
}

# What interrupts a destructor is dropped, by Python, which says so.
pytestmark = [
    pytest.mark.full,
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning"),
]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ServedNode]:
    """These tests are about the client, so one engine is enough."""
    with served_node(tmp_path) as served:
        yield served


def others_find_it(store: NameStore) -> bool:
    """Another thread is answered."""
    others = ThreadPoolExecutor(1)
    try:
        return others.submit(store.lookup, "user:a").result(WAIT / 2) is not None
    finally:
        others.shutdown(wait=False)


def test_an_interrupted_caller_can_call_again(store: NameStore) -> None:
    """Other calls do not depend on work that the interrupted call left undone."""
    store.register("user:a")
    for _ in range(10):
        assert interrupted_calls(lambda: store.register("user:a"), 200, 300e-6)
        assert interrupted_calls(lambda: store.lookup("user:a"), 200, 300e-6)
        assert others_find_it(store)


@pytest.mark.parametrize("name", CALLS)
def test_the_first_call_of_a_client_may_be_interrupted(node: ServedNode, name: str) -> None:
    """It opens channels and streams, and starts threads, which the next calls need."""
    with NameStore(node.endpoint, timeout=WAIT) as store:
        store.register("user:a")
    for number in range(60):
        with NameStore(node.endpoint, timeout=WAIT) as store:
            interrupted_calls(lambda: CALLS[name](store), 1, number * 100e-6 + 20e-6)
            assert others_find_it(store)


@pytest.mark.parametrize("name", ("watch", "export"))
def test_a_stream_is_closed_if_its_opening_is_interrupted(store: NameStore, name: str) -> None:
    store.register("user:a")
    assert interrupted_calls(lambda: CALLS[name](store), 200, 2e-3)
    assert CALLS[name](store) in (None, list(store.list("user:")))
    (status,) = store.cluster.status()
    assert status.node is not None
    assert status.node.watchers == 0


COUNT = 3000
# The revisions of what was registered, one after the other.
TAKING: dict[str, Callable[[NameStore], Iterator[int]]] = {
    "list": lambda store: map(attrgetter("create_revision"), store.list("user:")),
    "export": lambda store: map(attrgetter("create_revision"), store.export("user:")),
    "watch": lambda store: map(attrgetter("revision"), store.watch("user:", from_revision=1)),
}


@pytest.mark.parametrize("kind", TAKING)
def test_an_interrupt_loses_no_item(store: NameStore, kind: str) -> None:
    """The caller gets the next item. An export may raise an error instead."""
    for first in range(0, COUNT, 1000):
        store.register_many([f"user:{number:04}" for number in range(first, first + 1000)])
    interrupted = 0
    while interrupted < 100:
        place = _Place(TAKING[kind](store))
        while place.newest < COUNT:
            try:
                place.go_on(place.newest + 1)  # a page may take longer to come than any interrupt
                after = 20e-6 + place.newest % 50 * 1e-6
                interrupted += interrupted_calls(partial(place.go_on, COUNT), 1, after)
            except errors.Unavailable:
                assert kind == "export"
                break
        assert not place.gaps


class _Place:
    """How far the revisions of a source were taken."""

    def __init__(self, source: Iterator[int]) -> None:
        self._source = source
        self.newest = self.gaps = 0

    def go_on(self, last: int) -> None:
        """No function is called here, after which a signal would be heard."""
        if self.newest < last:
            for revision in self._source:
                self.gaps += revision != self.newest + 1
                self.newest = revision
                if revision >= last:
                    return


def test_an_interrupted_close_can_be_repeated(tmp_path: Path) -> None:
    """The second call waits until the directory is free."""
    interrupted = 0
    for number in range(10):
        made = embedded.open(tmp_path)
        interrupted += interrupted_calls(made.close, 1, number * 1e-3 + 1e-4)
        made.close()
    assert interrupted


def test_a_registry_whose_opening_was_interrupted_is_closed(tmp_path: Path) -> None:
    """Otherwise its directory would stay locked."""

    def opens() -> bool:
        with suppress(errors.DirectoryInUse):
            embedded.open(tmp_path).close()
            return True
        return False

    for number in range(5):
        assert interrupted_calls(lambda: embedded.open(tmp_path).close(), 1, 1e-3 + number * 5e-3)
        eventually(opens, "its directory is free")
