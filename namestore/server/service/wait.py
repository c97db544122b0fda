"""How long a caller keeps the node waiting. `access/memory.py` closes the worst connections."""

import asyncio
from math import inf


class Wait:
    """Records whether the node waits for a caller: for a message, or until the caller reads.

    Attributes:
        since: When the wait began, in seconds of the event loop. inf: the caller waits for the
            node.
    """

    __slots__ = ("since",)

    def __init__(self) -> None:
        self.begin()

    def begin(self) -> None:
        """Starts the wait for the caller."""
        self.since = asyncio.get_running_loop().time()

    def end(self) -> None:
        """Ends the wait, because the caller has done its part."""
        self.since = inf
