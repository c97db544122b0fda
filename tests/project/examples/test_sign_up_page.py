"""The sign-up page tells a person about a username, with a token that may do nothing else."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from functools import partial
from hashlib import sha256
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from namestore import NameStore
from namestore.policy import Policy, Profile
from namestore.server.config import CallersConfig, TokenConfig
from tests.support.certificates import Authority
from tests.support.served_node import served_node

PAGE = Path(__file__).resolve().parents[3] / "examples" / "sign-up.html"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of the page, on a web site that the node allows."""
    authority = Authority(tmp_path_factory.mktemp("authority"))
    files = authority.issue("server")
    tokens = tuple(
        TokenConfig(name, sha256(name.encode()).digest(), may)
        for name, may in (("operator", ("*",)), ("page", ("check:user:",)))
    )
    callers = CallersConfig(files.certificate, files.key, tokens=tokens)
    pages, data = map(tmp_path_factory.mktemp, ("site", "node"))
    handler = partial(SimpleHTTPRequestHandler, directory=str(pages))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = f"http://127.0.0.1:{server.server_port}"
        with served_node(data, callers, allowed_origins=(address,)) as node:
            text = PAGE.read_text()
            for shown, used in (("http://127.0.0.1:7301", node.http), ('""; // ', '"page"; // ')):
                assert text.count(shown) == 1
                text = text.replace(shown, used)
            (pages / "index.html").write_text(text)
            with NameStore(
                node.endpoint, tls=authority.certificate, token="operator", timeout=30
            ) as names:
                policy = Policy(profile=Profile.USERNAME, look_alikes=True, reserved=("admin",))
                names.put_namespace("user", policy)
                names.register("user:paypal", owner="account-17")
            yield address
        server.shutdown()


@pytest.mark.full
def test_the_page_says_whether_a_username_is_free(site: str, browser: Any) -> None:
    page = browser.new_page(ignore_https_errors=True)
    page.goto(site)
    for username, verdict in {
        "paypal": "This name is already taken.",
        "paypa1": "This name is too similar to an existing name.",
        "admin": "reserved word",
        "a b": "a space at position 2",
        "alice": "alice is free.",
    }.items():
        page.get_by_label("Username").fill(username)
        page.get_by_text(verdict).wait_for()
    assert page.get_by_text("account-17").count() == 0
