"""Limits how many names each caller may register per second, at one node.

A caller that has registered nothing for a second may use a whole second's quota at once. A call
begins as soon as earlier names are paid for, however many names it has itself. So a batch can be
larger than the quota, and a pause follows it. The count never depends on a call's answer.
"""

from __future__ import annotations

import time
from collections.abc import Callable

from namestore.errors import Overloaded

# Idle callers are forgotten each time the number of callers has doubled, beginning at this number.
_CALLERS_MIN = 1000


class RateLimit:
    """Counts the names that callers register.

    Args:
        clock: Returns monotonic seconds.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        # By the caller's name: when its names are paid for.
        self._paid_at: dict[str, float] = {}
        self._callers_max = _CALLERS_MIN

    def take(self, caller: str, names: int, per_second: int) -> None:
        """Counts names that a caller is about to register.

        Args:
            caller: The caller's name.
            names: The number of names.
            per_second: The number of names that the caller may register per second.

        Raises:
            Overloaded: The caller must wait for `retry_after_ms`; nothing was counted.
        """
        now = self._clock()
        paid_at = max(self._paid_at.get(caller, 0.0), now - 1.0)
        if paid_at >= now:
            wait_ms = int((paid_at - now) * 1000) + 1
            raise Overloaded(
                f"{caller} has reached its limit of {per_second} names per second at this node; "
                f"retry in {wait_ms} ms",
                retry_after_ms=str(wait_ms),
            )
        self._paid_at[caller] = paid_at + names / per_second
        if len(self._paid_at) > self._callers_max:
            self._paid_at = {each: at for each, at in self._paid_at.items() if at > now - 1.0}
            self._callers_max = max(_CALLERS_MIN, 2 * len(self._paid_at))
