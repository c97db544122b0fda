"""Alternatives to a name that is not available. The client and the HTTP API check the same ones."""

from __future__ import annotations

from random import Random

from namestore.errors import InvalidRequest

SUGGESTIONS_MAX = 100


def alternatives(name: str, count: object, random: Random) -> list[str]:
    """Returns names like `name`, the best first: enough that `count` of them are probably free.

    They end in a number. Small ones come first, and random ones follow, which are free even for
    the most popular names. The last ones are no longer than `name`, for policies that limit the
    length.

    Raises:
        InvalidRequest: `count` is not from 1 to `SUGGESTIONS_MAX`.
    """
    if not isinstance(count, int) or not 1 <= count <= SUGGESTIONS_MAX:
        raise InvalidRequest(
            f"count is {count!r}; it must be 1 to {SUGGESTIONS_MAX}", field="count"
        )
    namespace, colon, label = name.partition(":")
    numbers = [str(number) for number in range(2, 10)]
    for digits in (3, 6):
        numbers += map(str, random.sample(range(10 ** (digits - 1), 10**digits), count + 2))
    labels = [label + number for number in numbers]
    labels += [label[: -len(number)] + number for number in numbers if len(number) < len(label)]
    return [namespace + colon + each for each in dict.fromkeys(labels) if each != label]
