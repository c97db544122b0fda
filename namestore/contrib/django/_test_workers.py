"""Gives each worker of `manage.py test --parallel` a copy of the registry that tests share.

A receiver of `post_migrate` saves the row "robot". Django copies the test database for each worker,
but a worker that is not forked has none of its parent's memory. Its registry would lack the name.

A worker imports this module before `django.setup`, so it must not import models.
"""

import sys
from collections.abc import Callable
from functools import cache, wraps
from types import MethodType
from typing import Any

# In the parent: returns the state of the shared registry, while that is open.
_read_state: Callable[[], bytes] | None = None
# In a worker: the parent's state, until the worker opens its own registry.
_inherited: bytes | None = None


def pass_on(read_state: Callable[[], bytes] | None) -> None:
    """Sets the function that returns the state for later workers. None: they get no state."""
    global _read_state
    _read_state = read_state
    if runner := sys.modules.get("django.test.runner"):
        _watch_runs(runner.ParallelTestSuite)


def take_state() -> bytes | None:
    """Returns the state that this worker has inherited, but only once."""
    global _inherited
    state, _inherited = _inherited, None
    return state


@cache
def _watch_runs(suite_class: Any) -> None:
    original = suite_class.run

    @wraps(original)
    def run(suite: Any, *arguments: Any, **options: Any) -> Any:
        if _read_state is not None:
            # Django sends the function of this method to each worker that it does not fork.
            own_setup, own_arguments = suite.process_setup.__func__, suite.process_setup_args or ()
            suite.process_setup_args = (_read_state(), own_setup, *own_arguments)
            suite.process_setup = MethodType(_set_up_worker, suite)
        return original(suite, *arguments, **options)

    suite_class.run = run


def _set_up_worker(state: bytes, own_setup: Callable[..., None], *arguments: Any) -> None:
    global _inherited
    own_setup(*arguments)
    _inherited = state
