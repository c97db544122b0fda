"""What a user has typed in the console is lost only if the user says so."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.console import Api, apply_policy, button, console_node, new_page, open_as, press

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def api(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with console_node(tmp_path_factory.mktemp("node"), authority) as api:
        yield api


@pytest.fixture
def page(api: Api, browser: Any) -> Iterator[Any]:
    with new_page(browser, api.url) as opened:
        yield opened


def edit_policy(page: Any, api: Api, namespace: str) -> Any:
    """Opens a new namespace's policy, and edits it. Returns the edited field."""
    api.set_policy(namespace, profile="SLUG")
    open_as(page, "*", f"policies/{namespace}")
    field = page.get_by_label("Minimum length")
    field.fill("7")
    return field


def test_edits_stay_while_the_node_is_down(page: Any, api: Api) -> None:
    field = edit_policy(page, api, "down")
    page.get_by_label("Names, one per line").fill("pasted")
    press(page, "Apply policy…")
    button(page, "Apply policy").wait_for()
    page.context.set_offline(True)
    press(page, "Apply policy", "Close")
    page.get_by_role("dialog").wait_for(state="detached")
    assert field.input_value() == "7"

    page.context.set_offline(False)
    apply_policy(page)
    assert api.call("GET", "namespaces/down")["policy"]["lengthMin"] == 7
    assert page.get_by_label("Names, one per line").input_value() == "pasted"
    assert page.locator(".problem").count() == 0


def test_edits_outlast_an_expired_token(page: Any, api: Api) -> None:
    field = edit_policy(page, api, "expired")
    page.evaluate("sessionStorage.setItem('namestore.token', 'unknown')")
    press(page, "Apply policy…")
    page.get_by_label("Token").wait_for()
    page.reload()  # as a sign-in with a provider does
    open_as(page, "*", "policies/expired")
    assert field.input_value() == "7"
    press(page, "Discard my changes")
    assert field.input_value() == "1"


def test_edits_that_were_given_up_do_not_come_back(page: Any, api: Api) -> None:
    page.on("dialog", lambda question: question.accept())
    field = edit_policy(page, api, "left")
    press(page, "Sign out")
    open_as(page, "*", "policies/left")
    assert field.input_value() == "1"


def test_a_preset_asks_before_it_replaces_edits(page: Any, api: Api) -> None:
    field = edit_policy(page, api, "preset")
    page.once("dialog", lambda question: question.dismiss())
    press(page, "username")
    assert field.input_value() == "7"
    page.once("dialog", lambda question: question.accept())
    press(page, "username")
    assert field.input_value() == "3"
    press(page, "slug")  # a question would be dismissed
    assert field.input_value() == "1"


def test_only_cancel_discards_the_texts_of_a_dialog(page: Any, api: Api) -> None:
    def reopen() -> tuple[str, bool]:
        page.get_by_role("dialog").wait_for(state="detached")
        press(page, "Rename…")
        return field.input_value(), flag.is_checked()

    api.register("plain:old", "ann")
    open_as(page, "*", "name/plain:old")
    field, flag = page.get_by_label("New name"), page.get_by_role("checkbox").first
    reopen()
    field.fill("plain:new")
    flag.check()
    press(page, "Continue", "Back")
    assert (field.input_value(), flag.is_checked()) == ("plain:new", True)
    page.keyboard.press("Escape")
    assert reopen() == ("plain:new", False)

    api.call("PATCH", "names/plain:old", owner="ann", newOwner="bob")
    press(page, "Continue", "Rename", "Close")
    assert reopen() == ("plain:new", False)
    press(page, "Cancel")
    assert reopen() == ("plain:", False)
