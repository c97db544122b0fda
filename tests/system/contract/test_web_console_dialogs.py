"""The console's dialogs: a confirmation is seen, and offers only what the node will do."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.support.certificates import Authority
from tests.support.console import (
    Api,
    button,
    console_node,
    has_focus,
    link_to,
    new_page,
    open_as,
    press,
)

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def api(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with console_node(tmp_path_factory.mktemp("node"), authority) as api:
        a_day = {"minimumS": 86400, "maximumS": 86400}
        api.set_policy(
            "user", profile="USERNAME", holdBack=a_day, reserved=["acme"], redirectAfterRename=True
        )
        yield api


@pytest.fixture
def page(api: Api, browser: Any) -> Iterator[Any]:
    with new_page(browser, api.url) as opened:
        yield opened


def middle_of(element: Any) -> tuple[float, float]:
    box = element.bounding_box()
    return box["x"] + box["width"] / 2, box["y"] + box["height"] / 2


# A new button ignores the pointer during an animation, which a busy machine could let run out.
PAUSE_ANIMATIONS = """addEventListener("animationstart", ({ target }) => {
    if (target.closest("dialog")) target.getAnimations().forEach((each) => each.pause());
})"""


def test_no_double_click_or_held_key_confirms(page: Any, api: Api) -> None:
    api.call("POST", "names:adopt", names=["row:ann"], owners=["ann"], database="eu")
    open_as(page, "*", "name/row:ann")
    changes: list[Any] = []
    page.on("request", lambda request: request.method == "DELETE" and changes.append(request))
    page.evaluate(PAUSE_ANIMATIONS)
    press(page, "Release…")
    page.get_by_role("checkbox").check()
    button(page, "Continue").focus()
    for _ in range(4):  # the first is a press, and the others are its repeats
        page.keyboard.down("Enter")
    release = button(page, "Release")
    release.focus()
    page.keyboard.down("Enter")
    page.keyboard.up("Enter")

    # The second tap of a double tap may count as a first one, but it comes at once.
    page.mouse.click(*middle_of(release))
    # The second click of a slow double click comes later, but is counted.
    release.evaluate("each => each.getAnimations().forEach((animation) => animation.finish())")
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)
    assert (release.is_enabled(), changes) == (True, [])

    release.click()
    page.get_by_role("dialog").wait_for(state="detached")
    assert api.owner_of("row:ann") is None


def test_a_double_click_leaves_the_focus_where_a_new_step_puts_it(page: Any, api: Api) -> None:
    api.register("plain:twice", "ann")
    open_as(page, "*", "name/plain:twice")
    button(page, "Change owner…").dblclick()
    assert has_focus(page.get_by_label("New owner"))
    page.keyboard.type("bob")
    button(page, "Continue").dblclick()
    assert has_focus(button(page, "Cancel"))


def test_a_double_click_works_within_a_step(page: Any, api: Api) -> None:
    api.register("plain:quick", "ann")
    open_as(page, "*", "name/plain:quick")
    press(page, "Rename…")
    flag = page.get_by_role("checkbox").first
    flag.dblclick()
    assert not flag.is_checked()
    page.get_by_role("dialog").get_by_role("heading").dblclick(position={"x": 10, "y": 10})
    assert page.evaluate("getSelection().toString()")


def test_a_long_confirmation_opens_at_its_beginning(page: Any, api: Api) -> None:
    api.register("plain:long", "ann")
    page.set_viewport_size({"width": 400, "height": 150})
    open_as(page, "*", "name/plain:long")
    press(page, "Release…")
    dialog = page.get_by_role("dialog")
    assert dialog.evaluate("each => each.scrollHeight > each.clientHeight && !each.scrollTop")


def test_an_erased_name_is_not_offered_to_an_earlier_owner(page: Any, api: Api) -> None:
    api.register("user:eve", "first")
    api.call("PATCH", "names/user:eve", owner="first", newOwner="second")
    api.register("user:fay", "second")
    api.call("POST", "owners:erase", owner="second")
    open_as(page, "*", "")
    for name in ("user:eve", "user:fay"):
        page.goto(f"/#/name/{name}")
        page.get_by_role("heading", name=name).wait_for()
        assert page.get_by_role("main").get_by_role("button").count() == 1  # the exception


def test_a_name_is_not_handed_to_its_own_owner(page: Any, api: Api) -> None:
    api.register("plain:kept", "ann")
    open_as(page, "*", "name/plain:kept")
    press(page, "Change owner…")
    page.keyboard.type("ann\n")
    assert page.locator("input:invalid").count() == 1
    page.keyboard.type("a\n")
    button(page, "Change owner").wait_for()


def test_a_rename_can_take_a_reserved_word_and_says_what_follows(page: Any, api: Api) -> None:
    def confirmation(to_name: str, *flags: str) -> Any:
        press(page, "Rename…")
        page.get_by_label("New name", exact=True).fill(to_name)
        for flag in flags:
            page.locator(f"#field-{flag}").check()
        press(page, "Continue")
        button(page, "Rename").wait_for()
        return page.get_by_role("dialog")

    api.register("user:acme-inc", "firm")
    open_as(page, "*", "name/user:acme-inc")
    assert confirmation("team:acme").locator(".warning").count() == 1
    press(page, "Cancel")
    without_redirect = confirmation("user:acme", "skipHoldBack").locator("p").count()
    press(page, "Cancel")
    dialog = confirmation("user:acme", "override")
    assert dialog.locator("p").count() == without_redirect + 1
    assert dialog.locator(".warning").count() == 0
    press(page, "Rename")
    page.get_by_role("heading", name="user:acme", exact=True).wait_for()
    page.goto("/#/name/user:acme-inc")
    link_to(page.locator("main p"), "user:acme").wait_for()
