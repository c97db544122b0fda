"""The console's page Databases in Chromium, beside a real agent and the command line."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.support.console import Api, new_page
from tests.support.eventually import eventually
from tests.support.postgres import Postgres
from tests.support.protected import USERS, Ran, Site, run_cli, table_name
from tests.support.served_node import ServedNode, served_node

pytestmark = [pytest.mark.slow, pytest.mark.full]


@pytest.fixture
def page(browser: Any, own_node: ServedNode) -> Iterator[Any]:
    with new_page(browser, own_node.http) as opened:
        opened.set_default_timeout(60_000)
        yield opened


@pytest.fixture
def own_node(tmp_path: Path) -> Iterator[ServedNode]:
    with served_node(tmp_path / "node") as node:
        yield node


def in_thread(function: Any, *arguments: object) -> Any:
    """The blocking client refuses the test's thread, in which the browser runs an event loop."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(function, *arguments).result()


def cli(node: ServedNode, *words: object) -> Ran:
    return in_thread(run_cli, *words, "--endpoints", node.endpoint)


def listed_figures(node: ServedNode) -> str:
    """Returns the counts of the only comparison in `databases list`, or "" if there is none."""
    lines = cli(node, "databases", "list").text.splitlines()
    return next((line.rpartition(": ")[2] for line in lines if ": compared " in line), "")


def test_the_page_follows_an_agent(
    page: Any, own_node: ServedNode, postgres: Postgres, tmp_path: Path
) -> None:
    table = table_name()
    with Site(postgres, own_node.endpoint, tmp_path) as site:
        site.start_agents("--timeout", "60")
        site.run(f"CREATE TABLE {table} {USERS.format(t=table)}")
        site.run(f"INSERT INTO {table} (name) VALUES ('ann'), ('bob')")
        in_thread(site.protect, f"{table}.name")
        figures = eventually(lambda: listed_figures(own_node), "a comparison", 60)
        assert figures.startswith("rows 2, verified 2,")
        page.goto("/#/databases")
        row = page.get_by_role("row").filter(has_text=site.name)
        row.get_by_text(figures).wait_for()
        assert not row.locator(".warning").count()

        site.run(f"DROP TABLE {table}")
        row.locator(".warning").get_by_text("gap").wait_for()


def test_the_page_has_the_figures_of_reconciling_an_older_file(
    page: Any, own_node: ServedNode, tmp_path: Path
) -> None:
    file = tmp_path / "users.csv"
    file.write_text("name,owner\nann,1\nbob,2\ncy,3\n")
    as_of = datetime.fromtimestamp(file.stat().st_mtime - 60, UTC).isoformat()
    words = "reconcile", "user", file, "--database", "eu", "--fix", "--as-of", as_of
    with httpx.Client(base_url=own_node.http, timeout=30) as client:
        api = Api(client)
        api.register("user:bob", "2")
        api.release("user:bob", "2")
        assert "first sweep" in cli(own_node, *words).text
        page.goto("/#/databases")
        page.get_by_text("first sweep").wait_for()
        api.call("POST", "databases:report", database="eu", identity="db", swept=True)

    printed = cli(own_node, *words).text
    figures = listed_figures(own_node)
    assert figures.startswith("rows 3, verified 2,")
    assert figures in printed
    page.get_by_role("row").get_by_text(figures).wait_for()
