"""Signing in to the console, and using it with few rights: neither ends without a way on."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from namestore.server.access import providers
from namestore.server.config import IssuerConfig
from tests.support.certificates import Authority
from tests.support.console import Api, button, console_node, link_to, new_page, open_as, press

pytest.importorskip("joserfc")

from tests.support.identity_provider import AUDIENCE, CLIENT_ID, identity_provider

pytestmark = pytest.mark.full

# The path at which each provider hangs. None of them grants a right.
HANGS_AT = {"healthy": "", "token": "/token", "metadata": "/.well-known/openid-configuration"}


@pytest.fixture(scope="module")
def issuers() -> Iterator[dict[str, str]]:
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.setattr(providers, "_SILENCE_S_MAX", 3.0)
        yield {
            name: stack.enter_context(identity_provider(path)) for name, path in HANGS_AT.items()
        }


@pytest.fixture(scope="module")
def api(
    issuers: dict[str, str], authority: Authority, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Api]:
    configs = tuple(
        IssuerConfig(
            issuer, (AUDIENCE,), permissions_claims=("scope",), console_client_id=CLIENT_ID
        )
        for issuer in issuers.values()
    )
    directory = tmp_path_factory.mktemp("node")
    tokens = "read", "watch:team:", "list:user:"
    with console_node(directory, authority, *tokens, issuers=configs) as api:
        api.register("user:ann", "ann")
        yield api


@pytest.fixture
def page(api: Api, browser: Any) -> Iterator[Any]:
    with new_page(browser, api.url) as opened:
        yield opened


def host_of(issuer: str) -> str:
    return issuer.removeprefix("http://")


def test_each_page_names_the_right_that_is_missing(page: Any) -> None:
    open_as(page, "read", "")
    for view, right in (
        ("name/user:ann", "change:user:"),
        ("name/user:free", "register:user:"),
        ("names", "list"),
        ("search/user:a*", "list"),
        ("changes", "watch"),
        ("policies/user", "policy:user:"),
    ):
        page.goto(f"/#/{view}")
        page.get_by_role("main").get_by_text(right, exact=True).wait_for()
    press(page, "Sign out")
    open_as(page, "watch:team:", "changes?begin=user:")
    page.get_by_text("watch:user:", exact=True).wait_for()


def test_the_right_to_list_is_enough_to_filter_names(page: Any) -> None:
    open_as(page, "list:user:", "names?begin=user:a")
    link_to(page, "user:ann").wait_for()


def test_a_message_keeps_the_name_of_a_token(page: Any) -> None:
    open_as(page, "watch:team:", "name/user:ann")
    caller = page.get_by_title("You are signed in as").inner_text()
    assert caller in page.get_by_role("main").inner_text()


def test_a_sign_in_without_rights_returns_to_the_form(page: Any, issuers: dict[str, str]) -> None:
    page.goto("/")
    press(page, f"Sign in with {host_of(issuers['healthy'])}")
    page.locator("form").get_by_role("alert").get_by_text("grace").wait_for()
    page.reload()
    open_as(page, "read", "")


def test_a_provider_that_hangs_is_named(page: Any, issuers: dict[str, str]) -> None:
    page.goto("/")
    page.get_by_role("alert").get_by_text(host_of(issuers["metadata"])).wait_for()
    held: list[Any] = []
    page.route("**/console/token", lambda route: held.append(route))
    with page.expect_request("**/console/token"):
        press(page, f"Sign in with {host_of(issuers['token'])}")
    page.get_by_role("main").get_by_role("status").wait_for()
    held[0].continue_()
    message = page.locator("form").get_by_role("alert").inner_text()
    assert message.startswith(issuers["token"])
    assert "Error" not in message


def test_a_node_that_cannot_answer_lets_its_user_sign_out(page: Any) -> None:
    open_as(page, "read", "")
    page.route("**/console/session", lambda route: route.abort())
    page.reload()
    button(page, "Try again").wait_for()
    press(page, "Sign out")
    page.get_by_label("Token").wait_for()


def test_a_failed_sign_in_keeps_no_token(page: Any) -> None:
    page.goto("/")
    page.get_by_label("Token").fill("read")
    page.route("**/console/session", lambda route: route.abort())
    press(page, "Sign in")
    page.locator("form").get_by_role("alert").wait_for()
    page.unroute("**/console/session")
    page.reload()
    page.get_by_label("Token").wait_for()


def test_an_anonymous_user_can_sign_in(browser: Any, authority: Authority, tmp_path: Path) -> None:
    with (
        console_node(tmp_path, authority, anonymous=("check",)) as api,
        new_page(browser, api.url) as page,
    ):
        page.goto("/#/name/user:ann")
        press(page, "Sign in", "Continue without a token", "Sign in")
        page.get_by_label("Token").fill("*")
        page.keyboard.press("Enter")
        button(page, "Register…").wait_for()
        page.reload()
        press(page, "Sign out", "Continue without a token")
        page.locator(".verdict.good").wait_for()
        assert button(page, "Register…").count() == 0
