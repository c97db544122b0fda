"""An operator changes the rights of a token while its user is signed in to the console."""

import ssl
from collections.abc import Iterator
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Any

import httpx
import pytest

from namestore.localcluster import LocalCluster
from namestore.server.config_file import load
from tests.support.certificates import Authority
from tests.support.console import Api, button, link_to, new_page, open_as, press
from tests.support.eventually import eventually
from tests.support.served_node import served_node

pytestmark = pytest.mark.full


@dataclass
class Staff:
    """The token `staff` in the configuration file of a running node."""

    file: Path
    settings: str  # the file without the token's rights
    client: httpx.Client

    def grant(self, *rights: str) -> None:
        """Replaces the token's rights, and waits until the node has read them."""
        draft = self.file.with_suffix(".new")
        draft.write_text(f"{self.settings}may = {['register', *rights]}\n", "utf-8")
        draft.replace(self.file)
        eventually(lambda: self._rights() == {"register", *rights}, "the node has the rights")

    def _rights(self) -> set[str]:
        return set(self.client.get("/console/session").json()["rights"])


@pytest.fixture(scope="module")
def staff(authority: Authority, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Staff]:
    path = tmp_path_factory.mktemp("rights")
    with LocalCluster.create(path / "files", regions=["us"], base_port=0) as cluster:
        file, files = cluster.path / "cluster.toml", authority.issue("server")
    settings = (
        f"{file.read_text('utf-8')}\n"
        f"[callers]\ncertificate = '{files.certificate}'\nkey = '{files.key}'\n"
        f"[[callers.tokens]]\nname = 'staff'\nsha256 = '{sha256(b'staff').hexdigest()}'\n"
    )
    file.write_text(f"{settings}may = ['register']\n", "utf-8")
    trusted = ssl.create_default_context(cafile=authority.certificate)
    headers = {"Authorization": "Bearer staff"}
    with (
        served_node(path / "node", load(file).callers) as node,
        httpx.Client(base_url=node.http, verify=trusted, headers=headers, timeout=30) as client,
    ):
        Api(client).register("user:before", "ann")
        yield Staff(file, settings, client)


@pytest.fixture
def page(staff: Staff, browser: Any) -> Iterator[Any]:
    with new_page(browser, str(staff.client.base_url)) as opened:
        yield opened


def page_link(page: Any, label: str) -> Any:
    return page.get_by_role("navigation").get_by_role("link", name=label)


def test_the_feed_resumes_without_a_gap_once_its_right_is_back(page: Any, staff: Staff) -> None:
    staff.grant("watch")
    open_as(page, "staff", "changes")
    link_to(page, "user:before").wait_for()
    staff.grant()
    Api(staff.client).register("user:meanwhile", "ann")
    page_link(page, "Changes").wait_for(state="detached")
    button(page, "Resume").wait_for()
    assert link_to(page, "user:meanwhile").count() == 0
    staff.grant("watch")
    page_link(page, "Changes").wait_for()
    press(page, "Resume")
    link_to(page, "user:meanwhile").wait_for()
    assert link_to(page, "user:before").count() == 1
    assert page.locator(".lead.problem").count() == button(page, "Resume").count() == 0


@pytest.mark.parametrize(("view", "right"), (("changes", "watch"), ("names", "list")))
def test_a_page_appears_once_its_right_is_granted(
    page: Any, staff: Staff, view: str, right: str
) -> None:
    staff.grant()
    open_as(page, "staff", view)
    page.get_by_role("main").get_by_text(right, exact=True).wait_for()
    staff.grant(right)
    link_to(page, "user:before").wait_for()


def test_a_page_repeats_no_call_whose_right_is_gone(page: Any, staff: Staff) -> None:
    """The node logs each refused call."""
    staff.grant("list")
    open_as(page, "staff", "")
    page.locator(".counts").wait_for()
    staff.grant()
    page_link(page, "Names").wait_for(state="detached")
    page.locator("h1.good").wait_for()
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url.rpartition("/")[2]))
    eventually(lambda: page.title() and asked.count("cluster") >= 2, "the page asks twice", 30)
    assert "counts" not in asked


def test_edits_outlast_a_change_of_rights(page: Any, staff: Staff) -> None:
    staff.grant("policy")
    Api(staff.client).set_policy("team", profile="SLUG")
    open_as(page, "staff", "policies/team")
    field = page.get_by_label("Minimum length")
    field.fill("3")
    staff.grant("policy", "watch")
    page_link(page, "Changes").wait_for()
    assert field.input_value() == "3"
