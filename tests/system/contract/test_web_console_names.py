"""Finding names in the console: what it shows is the name that was meant, and all of them."""

from collections.abc import Iterator
from itertools import permutations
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
    search,
)
from tests.support.eventually import eventually

pytestmark = pytest.mark.full

TWO_NAMESPACES = "*:user:,*:team:"


@pytest.fixture(scope="module")
def api(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Api]:
    with console_node(tmp_path_factory.mktemp("node"), authority, TWO_NAMESPACES) as api:
        api.register("user:Karl", "karl")  # older than the policy
        api.set_policy("user", profile="USERNAME")
        yield api


@pytest.fixture
def page(api: Api, browser: Any) -> Iterator[Any]:
    with new_page(browser, api.url) as opened:
        yield opened


def column(page: Any, number: int) -> list[str]:
    """Returns the texts in a column of the table, from 1."""
    return list(page.locator(f"tbody tr > :nth-child({number})").all_inner_texts())


def test_names_and_owners_that_differ_look_different(page: Any, api: Api) -> None:
    texts = [
        *("Acme Inc", "Acme  Inc", "Acme Inc ", "Acme\u00a0Inc", "Acme Inc\u200b"),
        *("\u0410cme Inc", "Acme Inc␣", "\u202ecnI emcA"),
    ]
    for text in texts:
        api.register(f"alike:{text}", text)
    api.register("alike:composed", "Ren\u00e9")
    api.register("alike:decomposed", "Rene\u0301")
    open_as(page, "*", "names?begin=alike:")
    page.get_by_role("table").wait_for()
    for number in (1, 2):
        # What a reader can tell apart: no further spaces, and no other script or invisible signs.
        seen = {" ".join(text.split()) for text in column(page, number)}
        assert len(seen) == len(texts) + 2
        assert not set("".join(seen)) & set("\u00a0\u200b\u0410\u202e\u0301")


def test_a_list_and_the_page_of_a_name_mean_the_same_by_a_date(page: Any, api: Api) -> None:
    api.register("dated:ann", "first")
    api.call("PATCH", "names/dated:ann", owner="first", newOwner="second")
    open_as(page, "*", "names?begin=dated:")
    listed = page.locator("tbody time").get_attribute("datetime")
    label = page.locator("thead th").last.inner_text()
    link_to(page, "dated:ann").click()
    assert page.locator(f"dt:text-is('{label}') + dd time").get_attribute("datetime") == listed


def test_a_filter_with_an_impossible_namespace_is_refused(page: Any) -> None:
    open_as(page, "*", "")
    for view in ("Names", "Changes"):
        page.goto(f"/#/{view.lower()}?begin=User:al")
        page.get_by_role("heading", name=view).wait_for()
        page.get_by_role("main").get_by_role("alert").get_by_text("User").wait_for()


def test_a_search_and_its_dialogs_keep_the_exact_text(page: Any, api: Api) -> None:
    api.register("firm:Acme", "bob")
    api.register("firm:Acme ", "bob ")
    api.register("firm:A*", "star")
    open_as(page, "*", "")
    search(page, "firm:A*")
    page.get_by_role("link", name="star").first.wait_for()
    button(page, "Release…").wait_for()

    titles = set()
    for name in ("firm:Acme", "firm:Acme "):
        with page.expect_response("**/history"):
            search(page, name)
        press(page, "Release…")
        titles.add(page.get_by_role("dialog").get_by_role("heading").inner_text().strip())
        press(page, "Cancel")
    assert len(titles) == 2

    page.locator(".verdict").get_by_role("link").click()
    press(page, "Show", "Erase owner…", "Continue", "Erase", "Close")
    assert (api.owner_of("firm:Acme"), api.owner_of("firm:Acme ")) == ("bob", None)

    search(page, "firm:Acme ")  # it is free now, and the other name is only suggested
    button(page, "Register…").wait_for()
    assert link_to(page, "firm:Acme").is_visible()


def test_a_search_for_another_spelling_shows_both(page: Any, api: Api) -> None:
    api.register("user:paypal", "account-1")
    open_as(page, "*", "")
    search(page, "user:PayPal")
    page.get_by_role("heading", name="user:paypal", exact=True).wait_for()
    assert "user:PayPal" in page.get_by_role("main").inner_text()


def test_a_filter_means_the_same_for_names_and_changes(page: Any, api: Api) -> None:
    for name in ("user:kate", "user:kim", "user:mona", "user:zoe"):
        api.register(name, "someone")
    open_as(page, TWO_NAMESPACES, "")
    for view, number in (("Names", 1), ("Changes", 2)):
        page.get_by_role("link", name=view, exact=True).click()
        page.get_by_role("heading", name=view).wait_for()
        for typed, expected in (
            ("user:k*", {"user:kate", "user:kim"}),
            ("user:Kate", {"user:kate"}),
            ("user:Ka*", {"user:Karl", "user:kate"}),
        ):
            page.get_by_label("Names that begin with").fill(typed)
            page.keyboard.press("Enter")
            eventually(lambda: set(column(page, number)) == expected, f"{view}: {typed}", 10)  # noqa: B023
        page.get_by_label("Names that begin with").fill("mona*")
        page.keyboard.press("Enter")
        page.get_by_role("link", name="user:mona*").click()
        link_to(page, "user:mona").wait_for()


def test_a_token_for_two_namespaces_finds_both(page: Any, api: Api) -> None:
    for name in ("team:both", "user:both", "other:both"):
        api.register(name, "owner-of-both")
    open_as(page, TWO_NAMESPACES, "names?owner=owner-of-both")
    page.get_by_role("table").wait_for()
    assert column(page, 1) == ["team:both", "user:both"]
    assert page.get_by_role("button", name="Erase owner").count() == 2

    search(page, "both")
    page.get_by_role("heading", name="namespace").wait_for()
    assert column(page, 1) == ["team:both", "user:both"]

    page.get_by_role("link", name="Policies").click()
    page.get_by_role("table", name="Policies").wait_for()
    assert column(page, 1) == ["team", "user"]

    page.get_by_role("link", name="Changes").click()
    link_to(page, "team:both").wait_for()
    page.get_by_role("link", name="user:", exact=True).click()
    link_to(page, "user:both").wait_for()


def test_a_list_keeps_its_page_its_position_and_the_focus(page: Any, api: Api) -> None:
    names = [f"long:{number:03}" for number in range(150)]
    api.call("POST", "names:batch", names=names, mode="ALL_OR_NOTHING")
    open_as(page, "*", "names?begin=long:")
    button(page, "Next").focus()
    for _ in range(3):  # the last press has no page to go to
        page.keyboard.press("Enter")
    wanted = link_to(page, "long:140")
    wanted.wait_for()
    assert has_focus(button(page, "Next"))

    wanted.focus()
    top = wanted.bounding_box()["y"]
    page.keyboard.press("Enter")
    button(page, "Release…").wait_for()
    page.go_back()
    eventually(lambda: has_focus(wanted), "the link has the focus again", 10)
    assert wanted.bounding_box()["y"] == top
    press(page, "Previous")
    link_to(page, "long:050").wait_for()


def test_a_page_that_finishes_loading_leaves_the_address_alone(page: Any) -> None:
    """Writing to the history then could undo an address that the user has just entered."""
    waiting: list[Any] = []
    page.route("**/v1/names?*", lambda route: waiting.append(route))
    with page.expect_request("**/v1/names?*"):
        open_as(page, "*", "names")
    page.evaluate("() => { history.replaceState = () => { window.hasWritten = true; }; }")
    waiting[0].continue_()
    page.get_by_role("table").wait_for()
    assert not page.evaluate("window.hasWritten")


# Returns the characters of each element, as they appear from left to right.
AS_DRAWN = """elements => elements.map((element) => {
    const walker = document.createTreeWalker(element, NodeFilter.SHOW_TEXT), found = [];
    while (walker.nextNode()) {
        for (const [place, character] of walker.currentNode.data.split("").entries()) {
            const range = new Range();
            range.setStart(walker.currentNode, place);
            range.setEnd(walker.currentNode, place + 1);
            found.push([range.getBoundingClientRect().x, character]);
        }
    }
    return found.sort(([a], [b]) => a - b).map(([, character]) => character).join("");
})"""


def test_texts_that_mix_directions_look_different(page: Any, api: Api) -> None:
    """It tries every order of a Hebrew and a Latin letter, two kinds of digits, and a hyphen."""
    hebrew, arabic = "\u05d3\u05e0\u05d9", "\u0639\u0644\u064a"
    texts = ["".join(each) for each in permutations("\u05d3a1\u0662-", 3)]
    texts += [f"{hebrew}1", f"1{hebrew}", f"ali {arabic}", f"{arabic} ali", f"{hebrew} 12 {arabic}"]
    for text in texts:
        api.register(f"rtl:{text}", text)
    open_as(page, "*", "names?begin=rtl:")
    page.get_by_role("table").wait_for()
    drawn = page.locator("tbody a").evaluate_all(AS_DRAWN)
    press(page, "Next")
    link_to(page, f"rtl:{arabic} ali").wait_for()
    drawn += page.locator("tbody a").evaluate_all(AS_DRAWN)
    assert len(set(drawn)) == 2 * len(texts)  # a name and an owner each
    assert f"rtl:{arabic[::-1]} 12 {hebrew[::-1]}" in drawn  # it is read from the right


def test_a_space_at_the_edge_of_any_part_is_marked(page: Any, api: Api) -> None:
    word = "\u05e9\u05dc\u05d5\u05dd"
    open_as(page, "*", "")
    for held, others in (
        (f"edge:{word}", [f"edge: {word}"]),
        (f"edge:{word}/{word}", [f"edge:{word}/ {word}", f"edge:{word} /{word}"]),
    ):
        api.register(held, "ann")
        for other in others:
            search(page, other)
            page.locator("h1", has_text=other.replace(" ", "␣")).wait_for()
            assert link_to(page, held).is_visible()


def test_a_message_of_the_node_begins_with_a_capital_letter(page: Any) -> None:
    open_as(page, "*", "names?begin=User:al")
    assert not page.get_by_role("main").get_by_role("alert").inner_text()[0].islower()
    shown = page.evaluate(
        """async (messages) => {
            const { sentence } = await import("/console/dom.js");
            return messages.map((message) => sentence(message)[0]).join("");
        }""",
        ["no leader is known", "support lacks the right list", "db1:5432 does not answer"],
    )
    assert shown == "Nsd"
