"""In Chromium, staff take a name from a protected row, erase its owner, and transfer the name."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.console import Api, apply_policy, button, new_page, press
from tests.support.eventually import eventually
from tests.support.postgres import Postgres
from tests.support.protected import TAKEN, USERS, Site
from tests.support.served_node import served_node

pytestmark = [pytest.mark.slow, pytest.mark.full]


def test_staff_take_a_name_from_a_squatter_and_erase_its_owner(
    browser: Any, postgres: Postgres, tmp_path: Path
) -> None:
    def delete_row(name: str) -> None:
        site.run(f"DELETE FROM mall WHERE name = '{name}'")
        eventually(lambda: api.owner_of(f"mall:{name}") is None, "the claim is settled", 60)

    def history(name: str) -> list[str]:
        holdings = api.call("GET", f"names/mall:{name}/history")["holdings"]
        return [each["owner"] for each in holdings]

    with (
        served_node(tmp_path / "node") as node,
        httpx.Client(base_url=node.http, timeout=30) as client,
        Site(postgres, node.endpoint, tmp_path) as site,
        new_page(browser, node.http) as page,
    ):
        api = Api(client)
        page.set_default_timeout(60_000)
        site.start_agents("--timeout", "60")
        site.run(f"CREATE TABLE mall {USERS.format(t='mall')}")
        site.run("INSERT INTO mall (id, name) VALUES (1, 'support'), (2, 'ann')")
        with ThreadPoolExecutor(1) as thread:  # the browser runs an event loop in this one
            thread.submit(site.protect, "mall.name").result()
        squatter = api.owner_of("mall:support")
        comes_back = "INSERT INTO mall (id, name) VALUES (1, 'support')"

        page.goto("/#/policies/mall")
        press(page, "username")
        apply_policy(page)

        # The preset alone does not keep the squatter out, and the page says so.
        delete_row("support")
        page.goto("/#/name/mall:support")
        page.locator(".verdict.warning").wait_for()
        site.run(comes_back)
        delete_row("support")

        page.reload()
        press(page, "Reserve the word…", "Reserve")
        page.locator(".verdict.bad").wait_for()
        assert site.fails(comes_back) == TAKEN

        # An owner whose row still exists is not erased.
        site.run("INSERT INTO mall (id, name) VALUES (1, 'user4711')")
        page.get_by_role("link", name=squatter, exact=True).first.click()
        eventually(lambda: not api.call("GET", "names/mall:user4711")["pending"], "it is settled")
        press(page, "Erase owner…", "Continue", "Erase")
        page.get_by_role("dialog").get_by_role("alert").get_by_text(site.name).wait_for()
        assert api.owner_of("mall:user4711") == squatter

        delete_row("user4711")
        with page.expect_response("**/owners:erase?*") as erased:
            press(page, "Continue", "Erase")
        assert erased.value.json()["complete"]
        button(page, "Close").wait_for()
        assert history("support") == history("user4711") == []
        assert site.fails(comes_back) == TAKEN
        assert site.run("SELECT name FROM mall") == ["ann"]
        assert history("ann") == [api.owner_of("mall:ann")]

        # Ann gets the name while the word stays reserved.
        page.goto("/#/name/mall:support")
        page.reload()
        press(page, "Transfer to an account…")
        page.get_by_role("dialog").get_by_label("Owner").fill(api.owner_of("mall:ann"))
        press(page, "Continue", "Reserve")
        button(page, "Confirm…").wait_for()
        assert site.fails(comes_back) == TAKEN
        site.run("UPDATE mall SET name = 'support' WHERE name = 'ann'")
        assert api.words_of("mall") == ["support"]
