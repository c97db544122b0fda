"""A run ends with one line for each reason to skip tests.

With `FAIL_ON_SKIP=1`, as in `.ci/run`, a skipped test fails, so that it cannot go unnoticed.
The exception is a reason that begins with "this machine". Use it only for what no installation can
provide, such as IPv6 or the right to mount a file system.
"""

import os
from collections import Counter
from collections.abc import Generator

import pytest

Report = pytest.TestReport | pytest.CollectReport


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    return _checked((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, Report, Report]:
    return _checked((yield))


@pytest.hookimpl(specname="pytest_terminal_summary")  # conftest.py has a function of that name
def pytest_reasons_to_skip(terminalreporter: pytest.TerminalReporter) -> None:
    """pytest's own summary repeats a reason for each place in the tests that gives it."""
    reasons = Counter(map(_reason, terminalreporter.getreports("skipped")))
    if reasons:
        terminalreporter.section("skipped")
        for reason, count in sorted(reasons.items()):
            terminalreporter.line(f"{count:5}  {reason}")


def _reason(report: Report) -> str:
    _file, _line, message = report.longrepr
    return message.removeprefix("Skipped: ")


def _checked(report: Report) -> Report:
    # An expected failure also counts as skipped, but has no tuple with a reason.
    if os.environ.get("FAIL_ON_SKIP") and report.skipped and isinstance(report.longrepr, tuple):
        reason = _reason(report)
        if not reason.startswith("this machine"):
            report.outcome = "failed"
            report.longrepr = f"skipped, although FAIL_ON_SKIP is set: {reason}; see .ci/run"
    return report
