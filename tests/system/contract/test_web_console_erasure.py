"""The console reports an erasure as the node has answered it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.console import Api, button, console_node, new_page, open_as, press

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def api(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with console_node(tmp_path_factory.mktemp("node"), authority) as api:
        yield api


@pytest.fixture
def page(api: Api, browser: Any) -> Iterator[Any]:
    with new_page(browser, api.url) as opened:
        yield opened


def report_of_erasing(page: Any, owner: str) -> str:
    page.goto(f"/#/names?owner={owner}")
    page.reload()
    press(page, "Erase owner…", "Continue", "Erase")
    button(page, "Close").wait_for()
    report = page.get_by_role("dialog").get_by_role("status").inner_text()
    press(page, "Close")
    return report


def test_only_a_complete_erasure_is_reported_as_one(page: Any, api: Api) -> None:
    for name, owner in (("post:ann/cats", "p1"), ("post:bob/divorce", ""), ("post:19/a", "p2")):
        api.register(name, owner)
        api.release(name, owner)
    open_as(page, "*", "names")
    assert "is erased" in report_of_erasing(page, "ann")

    for owner, shown in (("anm", "mistyped"), ("bob", "post:bob/divorce"), ("19", "post:19/")):
        report = report_of_erasing(page, owner)
        assert ("is erased" in report, shown in report) == (False, True), report

    page.route(re.compile("owners:erase"), lambda route: route.fulfill(json={"released": "0"}))
    assert "too old" in report_of_erasing(page, "cem")
