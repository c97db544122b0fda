"""The settings of Python's garbage collector for namestore's own programs."""

import gc

_THRESHOLDS = (20_000, 20, 100)


def collect_rarely() -> None:
    """Makes the collector search for cycles less often, in the whole process.

    Each call and each listed name creates objects that are freed with it. With Python's default
    thresholds, the collector would search them many times per message, and find no cycle.
    """
    gc.set_threshold(*_THRESHOLDS)
