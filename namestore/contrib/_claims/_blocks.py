"""Values that hold inside a `with` block, and end with it.

A task copies the context in which it begins, and so can a thread. With a plain `ContextVar`, a task
that begins inside Django's `bypass()` would skip the registry for the rest of its life.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar


class Blocks[T]:
    """The open blocks of one kind. Create it once, in a module, like a `ContextVar`."""

    def __init__(self, name: str) -> None:
        # Each block has a list with its value. All copies of the context share that list.
        self._lists: ContextVar[tuple[list[T], ...]] = ContextVar(name, default=())

    @contextmanager
    def open(self, value: T) -> Iterator[None]:
        """Gives a value to this thread or task, and to what inherits its context, until the end."""
        own = [value]
        token = self._lists.set((*filter(None, self._lists.get()), own))
        try:
            yield
        finally:
            own.clear()
            self._lists.reset(token)

    def values(self) -> list[T]:
        """Returns the values of the open blocks, outermost first."""
        return [value for each in self._lists.get() for value in each]

    def innermost(self) -> T | None:
        """Returns the value of the innermost open block, or None if no block is open."""
        values = self.values()
        return values[-1] if values else None
