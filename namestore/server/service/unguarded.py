"""The calls of a node without access control: an embedded registry, or one without `[callers]`."""

from collections.abc import Callable
from functools import partial
from typing import Any

from namestore.server.service import slugs
from namestore.server.service.node import Node
from namestore.server.service.sender import ANYONE, CALLS_WITH_SENDER


class UnguardedNode:
    """The calls of a `Node`, for a caller that has every right. Compare `GuardedNode`."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.register_slug = partial(slugs.register_slug, self)
        self.suggest = partial(slugs.suggest, self)

    def __getattr__(self, call: str) -> Callable[..., Any]:
        """Returns the call of `Node` with that name. It needs no `Sender`."""
        answer: Callable[..., Any] = getattr(self._node, call)
        return partial(answer, sender=ANYONE) if call in CALLS_WITH_SENDER else answer
