"""Taking a name away in the console: it looks safe only if its last owner cannot return."""

from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

import pytest

from tests.support.certificates import Authority
from tests.support.console import Api, apply_policy, button, console_node, new_page, open_as, press

pytestmark = pytest.mark.full

SUPPORT_STAFF = "read,change"
RESERVE = "Reserve the word…"


@pytest.fixture(scope="module")
def api(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with console_node(tmp_path_factory.mktemp("node"), authority, SUPPORT_STAFF) as api:
        yield api


@pytest.fixture
def page(api: Api, browser: Any) -> Iterator[Any]:
    with new_page(browser, api.url) as opened:
        yield opened


def set_preset(api: Api, namespace: str, **changes: Any) -> None:
    api.set_policy(namespace, preset="username")
    api.set_policy(namespace, **api.call("GET", f"namespaces/{namespace}")["policy"] | changes)


def open_name(page: Any, name: str) -> None:
    page.goto(f"/#/name/{quote(name, safe='')}")
    page.reload()
    page.locator(".verdict").wait_for()


def warns(scope: Any) -> bool:
    return bool(scope.locator(".warning").count())


def confirm(page: Any, action: str) -> None:
    press(page, action)
    page.get_by_role("dialog").wait_for(state="detached")
    page.locator(".verdict").wait_for()


def words_field(page: Any) -> Any:
    return page.get_by_label("Reserved words", exact=True)


def test_a_word_in_a_first_policy_must_match_a_name(page: Any, api: Api) -> None:
    api.register("shop:acme", "squatter")
    open_as(page, "*", "policies/shop")
    press(page, "username")
    words_field(page).fill("@acme")
    press(page, "Apply policy…")
    page.locator(".problem").get_by_text("@acme").wait_for()
    assert page.get_by_role("dialog").count() == 0

    words_field(page).fill("acme")
    apply_policy(page)
    api.release("shop:acme", "squatter")
    assert not api.grants("shop:acme", "squatter")


def test_pages_and_dialogs_warn_exactly_if_the_last_owner_can_return(page: Any, api: Api) -> None:
    cases = (
        # The name, whether it is renamed, and whether its owner gets it back.
        ("mall:Support", False, True),
        ("mall:al", False, True),
        ("mall:admin", True, False),
        ("mall:jo", True, True),
        ("mall:webmaster", False, False),  # both the shipped list and the policy have a word
        ("mall:[acme]", False, False),  # a check reports only its characters
        ("brief:support", False, False),
    )
    for name, _, _ in cases:
        api.register(name, f"owner of {name}")
    set_preset(api, "mall", reserved=["webm*", "[acme]"])
    set_preset(api, "brief", holdBack={})
    open_as(page, SUPPORT_STAFF, "")
    for number, (name, is_renamed, returns) in enumerate(cases):
        open_name(page, name)
        assert is_renamed or warns(page) == returns, name
        action = "Rename" if is_renamed else "Release"
        press(page, f"{action}…")
        if is_renamed:
            page.keyboard.type(f"other{number}\n")
        button(page, action).wait_for()
        in_dialog = warns(page.get_by_role("dialog"))
        confirm(page, action)
        open_name(page, name)
        is_granted = api.grants(name, f"owner of {name}")
        assert in_dialog == warns(page) == is_granted == returns, name


@pytest.mark.parametrize(
    ("name", "moment"),
    (("early:support", "before"), ("late:support", "after"), ("odd:Coca Cola", "after")),
)
def test_the_offered_word_keeps_the_last_owner_out(
    page: Any, api: Api, name: str, moment: str
) -> None:
    namespace = name.partition(":")[0]
    api.register(name, "squatter")
    for each in (namespace, f"{namespace}-org"):
        set_preset(api, each, exclusionGroup=namespace)
    open_as(page, "*", f"name/{quote(name)}")
    press(page, "Release…")
    if moment == "after":
        confirm(page, "Release")
    button(page if moment == "after" else page.get_by_role("dialog"), RESERVE).press("Enter")
    confirm(page, "Reserve")
    assert not warns(page)
    if moment == "before":
        press(page, "Release…")
        confirm(page, "Release")
    assert not api.grants(name, "squatter")
    assert api.words_of(f"{namespace}-org") == api.words_of(namespace)


def test_without_an_answer_no_name_looks_safe(page: Any, api: Api) -> None:
    set_preset(api, "mute")
    page.route("**/console/way-back?*", lambda route: route.abort())
    open_as(page, "*", "name/mute:support")
    assert warns(page)


def test_words_that_stay_open_in_a_group_are_shown_and_can_be_reserved(page: Any, api: Api) -> None:
    api.set_policy("org", profile="USERNAME", reserved=["Known"], exclusionGroup="login")
    api.set_policy("mail", profile="EMAIL", exclusionGroup="login")
    api.set_policy("member", profile="USERNAME", reserved=["known", "older", "a@@b"])
    open_as(page, "*", "policies/member")
    page.get_by_label("Exclusion group").fill("login")
    words_field(page).fill(f"{words_field(page).input_value()}\ntyped")
    press(page, "Apply policy…")
    button(page, "Apply policy").wait_for()
    shown = ["org", "a@@b", "older", "typed"]  # no address matches any of the words
    assert page.get_by_role("dialog").locator(".warning bdi").all_inner_texts() == shown
    press(page, "Cancel")
    apply_policy(page)
    assert page.locator(".warning bdi").all_inner_texts() == shown
    assert page.locator(".warning").bounding_box()["y"] >= 0, "it is in view"
    assert api.words_of("org") == ["Known"]

    press(page, "Reserve them in the whole group…", "Reserve")
    page.get_by_role("dialog").wait_for(state="detached")
    button(page, "Apply policy…").wait_for()
    assert not warns(page)
    assert (api.words_of("org"), api.words_of("mail")) == (["Known", *shown[1:]], [])


@pytest.mark.parametrize("first_in", ("own", "other"))
def test_two_people_reserve_words_in_one_group_at_once(page: Any, api: Api, first_in: str) -> None:
    """The colleague's word arrives just before the page's first write."""

    def overtake(route: Any) -> None:
        api.set_policy(own if first_in == "own" else other, **rules, reserved=["theirs"])
        route.continue_()

    own, other = f"{first_in}-a", f"{first_in}-b"
    rules = {"profile": "USERNAME", "exclusionGroup": first_in}
    for namespace in (own, other):
        api.set_policy(namespace, **rules)
    open_as(page, "*", f"policies/{own}")
    words_field(page).fill("mine")
    press(page, "Apply policy…")
    button(page, "Apply policy").wait_for()
    page.route(f"**/v1/namespaces/{other}?*", overtake, times=1)
    press(page, "Apply policy")
    if first_in == "own":
        page.get_by_role("dialog").get_by_role("alert").get_by_text(other).wait_for()
        press(page, "Close")
        page.locator("#read-first").wait_for()
        assert words_field(page).input_value() == "theirs\nmine"
        apply_policy(page)
    page.get_by_role("dialog").wait_for(state="detached")
    both = ["mine", "theirs"]
    expected = (both, ["mine"]) if first_in == "own" else (["mine"], both)
    assert (api.words_of(own), api.words_of(other)) == expected
