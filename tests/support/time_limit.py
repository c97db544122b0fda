"""A plugin of pytest for a run that must end in time, as `.ci/run` must.

    python -m pytest -p tests.support.time_limit --end-by=TIME FILE...

runs the files in the given order. A test starts only if it would end by TIME even if it hung until
its timeout. The other tests are skipped, and the end of the run names their files.
"""

import time

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--end-by", type=float, help="seconds since the epoch")


@pytest.hookimpl(trylast=True)  # tests/conftest.py sorts them, too
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    items.sort(key=lambda item: config.args.index(_file_of(item)))


@pytest.hookimpl(tryfirst=True)  # before any fixture starts a server
def pytest_runtest_setup(item: pytest.Item) -> None:
    mark = item.get_closest_marker("timeout")
    timeout = float(mark.args[0] if mark else item.config.getini("timeout"))
    if time.time() + timeout > item.config.getoption("--end-by"):
        pytest.skip(f"this machine has no time left. NOT RUN: {_file_of(item)}")


def _file_of(item: pytest.Item) -> str:
    return item.nodeid.partition("::")[0]
