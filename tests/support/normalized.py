"""Notes how long the texts are that this process normalizes."""

import sys
import unicodedata
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from namestore.api.names import NAME_CHARS_MAX

# Normalizing must sort these marks. They fit into a request, and into the limits of a client.
MARKS = "a" + "\u0301" * 750 + "\u0316" * 750


@contextmanager
def only_short_texts_normalized() -> Iterator[None]:
    """Fails unless the block normalizes texts, and all of them are short enough for a name."""
    lengths, normalize = [], unicodedata.normalize

    def noted(form: str, text: str) -> str:
        lengths.append(len(text))
        return normalize(form, text)  # type: ignore[arg-type]

    with pytest.MonkeyPatch.context() as patch:
        for module in list(sys.modules.values()):  # some import the function by its name
            if getattr(module, "__dict__", {}).get("normalize") is normalize:
                patch.setattr(module, "normalize", noted)
        yield
    assert 0 < max(lengths, default=0) <= NAME_CHARS_MAX
