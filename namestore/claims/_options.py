"""The options that a block gives to the claims of its writes.

Invariant: options apply only in the thread or task that gave them, and in what that starts with its
context, and never after the block has ended.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple

from namestore.errors import InvalidRequest


class Options(NamedTuple):
    """The arguments of `name_options`, with their defaults."""

    override: bool = False
    skip_hold_back: bool = False
    redirect: bool = True


# What each block has set, outermost first. Its end empties that, also for tasks that outlive it.
_blocks: ContextVar[tuple[dict[str, bool], ...]] = ContextVar("namestore_options", default=())


@contextmanager
def name_options(
    *,
    override: bool | None = None,
    skip_hold_back: bool | None = None,
    redirect: bool | None = None,
) -> Iterator[None]:
    """Gives options to all changes of names in a `with` block, in this thread or task.

    They apply to Django's saves, deletions and forms, to SQLAlchemy's flushes, and to `create`,
    `set` and `delete` of `UniqueNames`. The commit can come after the block. None keeps the value
    of an enclosing block, or the default.

    Args:
        override: True: a row can take a name that the policy refuses or holds back, as in
            `NameStore.register`, but never the name of another row. It needs the right `override`.
        skip_hold_back: True: a name that a row gives up is free at once, without a redirect. It
            needs the right `override`.
        redirect: False: nothing leads from a row's old name to its new one. It needs no right.

    Raises:
        InvalidRequest: An argument is not a `bool`. Without the right, the write raises
            `PermissionDenied`.
    """
    given = {"override": override, "skip_hold_back": skip_hold_back, "redirect": redirect}
    block = {key: value for key, value in given.items() if value is not None}
    for key, value in block.items():
        if not isinstance(value, bool):
            raise InvalidRequest(f"{key} is {value!r}; give True or False", field=key)
    token = _blocks.set((*_blocks.get(), block))
    try:
        yield
    finally:
        block.clear()
        _blocks.reset(token)


def current_options() -> Options:
    """Returns the options of the open blocks."""
    given: dict[str, bool] = {}
    for block in _blocks.get():
        given |= block
    return Options(**given)
