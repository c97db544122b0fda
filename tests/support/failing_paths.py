"""Lets the system refuse single paths, as a failing disk or a missing right does, also for root."""

import io
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest


@contextmanager
def failing(code: int, *paths: Path) -> Iterator[None]:
    """Makes examining, listing and opening exactly these paths fail with an errno."""
    names = {str(path) for path in paths}

    def refusing(call: Callable[..., Any]) -> Callable[..., Any]:
        def refuse(path: object, *arguments: Any, **options: Any) -> Any:
            if str(path).rstrip("/") in names:
                raise OSError(code, os.strerror(code), str(path))
            return call(path, *arguments, **options)

        return refuse

    with pytest.MonkeyPatch.context() as patch:
        for module, name in (os, "stat"), (os, "lstat"), (os, "scandir"), (io, "open"):
            patch.setattr(module, name, refusing(getattr(module, name)))
        yield
