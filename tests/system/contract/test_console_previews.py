"""What the console asks the node before a takedown, on each engine and without a browser."""

import ssl
from pathlib import Path

import httpx
import pytest

from tests.support.certificates import Authority
from tests.support.console import Api, console_node
from tests.support.served_node import ServedNode

pytestmark = pytest.mark.full


def test_a_way_back_lasts_until_its_word_is_reserved(node: ServedNode) -> None:
    def way_back() -> dict[str, object] | None:
        answer = client.get("/console/way-back", params={"name": "post:ann/ADMIN"})
        return answer.raise_for_status().json()

    rules = {"preset": "slug", "scoped": True, "reservedShipped": True}
    with httpx.Client(base_url=node.http, timeout=30) as client:
        api = Api(client)
        api.register("post:ann/admin", "squatter")
        api.set_policy("post", **rules, reserved=[])
        assert way_back() == {"untilMs": None, "word": "admin"}
        assert api.owner_of("post:ann/admin") == "squatter", "a preview changes nothing"
        api.release("post:ann/admin", "squatter")
        assert way_back()["untilMs"]
        api.set_policy("post", **rules, reserved=["admin"])
        assert way_back() is None
        assert not api.grants("post:ann/admin", "squatter")


def test_a_first_policy_can_be_checked_as_an_edit(node: ServedNode) -> None:
    with httpx.Client(base_url=node.http, timeout=30) as client:
        for word, status in (("@acme", 400), ("acme", 200)):
            policy = {"profile": "SLUG", "reserved": [word]}
            trial = {"namespace": {"name": "shop", "policy": policy}, "localParts": []}
            answer = client.post("/console/policy", json=trial | {"checksWords": True})
            assert answer.status_code == status, answer.text


def test_previews_refuse_bad_input_and_missing_rights(authority: Authority, tmp_path: Path) -> None:
    policy = {"profile": "SLUG"}
    trusted = ssl.create_default_context(cafile=authority.certificate)
    with (
        console_node(tmp_path, authority, "read:team:") as api,
        httpx.Client(base_url=api.url, verify=trusted, timeout=30) as client,
    ):
        for token, path, body, status in (
            ("read:team:", "way-back?name=team:ann", None, 200),
            ("read:team:", "way-back?name=user:ann", None, 403),
            ("*", "way-back", None, 400),
            ("read:team:", "open-words", {"policy": policy, "words": ["a"]}, 403),
            ("*", "open-words", {"policy": policy, "words": [1]}, 400),
            ("*", "open-words", {"words": ["a"]}, 400),
        ):
            headers = {"Authorization": f"Bearer {token}"}
            method = "POST" if body else "GET"
            answer = client.request(method, f"/console/{path}", json=body, headers=headers)
            assert answer.status_code == status, (path, answer.text)
