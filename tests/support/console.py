"""Drives the console in a browser, and prepares its registry over HTTP.

The browser runs an event loop in the test's thread, so the blocking client cannot be used there.
"""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx

from namestore.server.config import ANONYMOUS, CallersConfig, IssuerConfig, TokenConfig
from tests.support.certificates import Authority
from tests.support.served_node import served_node


@contextmanager
def new_page(browser: Any, url: str) -> Iterator[Any]:
    """Opens a page with its own storage. An error of its scripts fails the test."""
    faults: list[str] = []
    with browser.new_page(base_url=url, ignore_https_errors=True) as page:
        page.set_default_timeout(10_000)
        page.on("pageerror", lambda error: faults.append(str(error)))
        yield page
    assert not faults


class Api:
    """Calls the HTTP API with all rights. A refusal fails the test."""

    def __init__(self, client: httpx.Client) -> None:
        self.url, self._client = str(client.base_url), client

    def call(self, method: str, path: str, **body: Any) -> Any:
        answer = self._client.request(method, f"/v1/{path}", json=body or None)
        assert answer.is_success, answer.text
        return answer.json()

    def register(self, name: str, owner: str) -> None:
        self.call("PUT", f"names/{quote(name, safe='')}", owner=owner)

    def release(self, name: str, owner: str) -> None:
        self.call("DELETE", f"names/{quote(name, safe='')}?owner={quote(owner)}")

    def set_policy(self, namespace: str, **policy: Any) -> None:
        self.call("PUT", f"namespaces/{namespace}", policy=policy)

    def words_of(self, namespace: str) -> list[str]:
        return list(self.call("GET", f"namespaces/{namespace}")["policy"]["reserved"])

    def grants(self, name: str, owner: str) -> bool:
        """Tries to register a name."""
        path = f"/v1/names/{quote(name, safe='')}"
        return self._client.put(path, json={"owner": owner}).is_success

    def owner_of(self, name: str) -> str | None:
        answer = self._client.get(f"/v1/names/{quote(name, safe='')}")
        return None if answer.status_code == 404 else answer.json()["owner"]


@contextmanager
def console_node(
    directory: Path,
    authority: Authority,
    *tokens: str,
    issuers: tuple[IssuerConfig, ...] = (),
    anonymous: tuple[str, ...] = (),
) -> Iterator[Api]:
    """Runs a node that knows the token `*` and these. Each consists of its rights, with commas.

    `anonymous` has the rights of callers without a token.
    """
    known = tuple(
        TokenConfig(f"staff-{number}", sha256(token.encode()).digest(), tuple(token.split(",")))
        for number, token in enumerate(("*", *tokens))
    )
    if anonymous:
        known += (TokenConfig(ANONYMOUS, None, anonymous),)
    files = authority.issue("server")
    callers = CallersConfig(
        files.certificate, files.key, tokens=known, issuers=issuers, allow_anonymous=bool(anonymous)
    )
    trusted = ssl.create_default_context(cafile=authority.certificate)
    headers = {"Authorization": "Bearer *"}
    with (
        served_node(directory, callers) as node,
        httpx.Client(base_url=node.http, verify=trusted, headers=headers, timeout=30) as client,
    ):
        yield Api(client)


def open_as(page: Any, token: str, view: str) -> None:
    """Opens a view, such as `name/user:ann`, and signs in with the keyboard."""
    page.goto(f"/#/{view}")
    page.get_by_label("Token").fill(token)
    page.keyboard.press("Enter")
    page.get_by_role("heading", level=1).filter(has_not_text="Sign in").wait_for()


def search(page: Any, text: str) -> None:
    page.get_by_role("searchbox").fill(text)
    page.keyboard.press("Enter")


def button(page: Any, name: str) -> Any:
    return page.get_by_role("button", name=name, exact=True)


def press(page: Any, *buttons: str) -> None:
    """Presses buttons with the keyboard, one after the other."""
    for name in buttons:
        button(page, name).press("Enter")


def apply_policy(page: Any) -> None:
    """Applies the policy in the form, and waits until the page has loaded it."""
    press(page, "Apply policy…", "Apply policy")
    page.get_by_role("dialog").wait_for(state="detached")
    button(page, "Apply policy…").wait_for()


def link_to(scope: Any, name: str) -> Any:
    """Finds the links to the page of a name."""
    return scope.locator(f'a[href="#/name/{quote(name, safe="*")}"]')


def has_focus(element: Any) -> bool:
    return bool(element.evaluate("element => element === document.activeElement"))
