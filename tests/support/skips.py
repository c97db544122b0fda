"""With `FAIL_ON_SKIP=1`, as in `.ci/run`, a skipped test fails, so that it cannot go unnoticed.

The exception is a reason that begins with "this machine". Use it only for what no installation can
provide, such as IPv6 or the right to mount a file system.
"""

from __future__ import annotations

import os
from collections.abc import Generator

import pytest

Report = pytest.TestReport | pytest.CollectReport


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    return _checked((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, Report, Report]:
    return _checked((yield))


def _checked(report: Report) -> Report:
    # An expected failure also counts as skipped, but has no tuple with a reason.
    if os.environ.get("FAIL_ON_SKIP") and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith("this machine"):
            report.outcome = "failed"
            report.longrepr = f"skipped, although FAIL_ON_SKIP is set: {reason}; see .ci/run"
    return report
