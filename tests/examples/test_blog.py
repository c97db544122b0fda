"""The blog of examples/: names are unique over two instances that share no database."""

from __future__ import annotations

import asyncio
import re
from typing import Any

import httpx
import pytest

from examples.blog.names import candidate_slugs, request_id_of
from examples.blog.settings import Settings
from namestore.aio import NameStore

Instances = list[httpx.AsyncClient]

POST = {"title": "On names", "body": "Each is given once."}


def key(text: str) -> dict[str, str]:
    return {"Idempotency-Key": text}


def derived_slugs(idempotency_key: str, count: int) -> list[str]:
    """The SHAs that a post without a slug will try first."""
    slugs = candidate_slugs(None, request_id_of("POST /posts", idempotency_key))
    return [next(slugs) for _ in range(count)]


def test_an_instance_is_configured_by_its_environment() -> None:
    environment = {
        "BLOG_DATABASE_URL": "sqlite:///a.db",
        "NAMESTORE_ENDPOINTS": "a:1,b:2",
        "BLOG_TIMEOUT": "3",
        "BLOG_HEAL_SECONDS": "9",
    }
    assert Settings.from_environment(environment) == Settings("sqlite:///a.db", "a:1,b:2", 3, 9)


async def test_one_of_many_sign_ups_at_two_instances_is_granted(instances: Instances) -> None:
    """Twenty callers ask two instances with separate databases for one username."""
    answers = await asyncio.gather(
        *(instances[n % 2].post("/users", json={"username": "alice"}) for n in range(20))
    )
    statuses = [answer.status_code for answer in answers]
    assert sorted(statuses) == [201] + [409] * 19
    granted = answers[statuses.index(201)].json()
    assert {a.json()["held_by"] for a in answers if a.status_code == 409} == {granted["id"]}
    reads = [await instance.get("/users/alice") for instance in instances]
    assert sorted(read.status_code for read in reads) == [200, 404]


async def test_a_chosen_slug_that_is_taken_is_refused(instances: Instances) -> None:
    alice = (await instances[0].post("/users", json={"username": "alice"})).json()
    post = {**POST, "slug": "hello", "author": "alice"}
    first = await instances[0].post("/posts", json=post)
    assert (first.status_code, first.json()["slug"]) == (201, "hello")
    for instance in instances:
        refused = await instance.post("/posts", json={**POST, "slug": "hello"})
        assert refused.status_code == 409
        body = refused.json()
        assert (body["error"], body["name"]) == ("taken", "post:hello")
        assert body["held_by"] == alice["id"]
        assert "choose another slug" in body["what_to_do"]
    assert (await instances[0].get("/posts/hello")).json() == first.json()


async def test_an_author_from_another_instance_is_known(instances: Instances) -> None:
    await instances[0].post("/users", json={"username": "alice"})
    known = await instances[1].post("/posts", json={**POST, "slug": "far", "author": "alice"})
    assert (known.status_code, known.json()["author"]) == (201, "alice")
    unknown = await instances[1].post("/posts", json={**POST, "author": "bob"})
    assert (unknown.status_code, unknown.json()["error"]) == (422, "unknown_author")


async def test_anonymous_posts_get_a_sha(instances: Instances) -> None:
    answers = await asyncio.gather(*(instances[n % 2].post("/posts", json=POST) for n in range(10)))
    slugs = [answer.json()["slug"] for answer in answers]
    assert all(re.fullmatch("[0-9a-f]{40}", slug) for slug in slugs)
    assert len(set(slugs)) == 10
    assert (await instances[0].get(f"/posts/{slugs[0]}")).json()["author"] is None


async def test_a_sha_that_is_taken_is_regenerated(
    instances: Instances, registry: NameStore
) -> None:
    """The first two SHAs are taken by others: the post gets the third."""
    first, second, third = derived_slugs("k", 3)
    for slug in (first, second):
        assert await registry.register(f"post:{slug}", "somebody else")
    answer = await instances[0].post("/posts", json=POST, headers=key("k"))
    assert (answer.status_code, answer.json()["slug"]) == (201, third)


@pytest.mark.parametrize(
    ("route", "content"),
    (
        ("/users", {"username": "alice"}),
        ("/posts", {**POST, "slug": "hello"}),
        ("/posts", POST),
    ),
)
async def test_a_request_sent_again_gets_the_same_answer(
    instances: Instances, route: str, content: dict[str, Any]
) -> None:
    sends = [instances[n % 2].post(route, json=content, headers=key("k")) for n in range(6)]
    answers = await asyncio.gather(*sends)
    assert {answer.status_code for answer in answers} == {201}
    assert len({answer.text for answer in answers}) == 1


async def test_a_repeated_request_gets_the_same_refusal(instances: Instances) -> None:
    await instances[0].post("/users", json={"username": "alice"})
    refused = [
        await instances[0].post("/users", json={"username": "alice"}, headers=key("k"))
        for _ in range(2)
    ]
    assert {answer.status_code for answer in refused} == {409}
    assert refused[0].json() == refused[1].json()


async def test_a_key_belongs_to_one_request(instances: Instances) -> None:
    """Reusing the key for another sign-up is an error at the same instance. The other instance
    detects it only if namestore refused the first request."""
    await instances[0].post("/users", json={"username": "alice"}, headers=key("k"))
    answer = await instances[0].post("/users", json={"username": "bob"}, headers=key("k"))
    assert (answer.status_code, answer.json()["error"]) == (422, "idempotency_key_reused")
    await instances[0].post("/users", json={"username": "alice"}, headers=key("refused"))
    answer = await instances[1].post("/users", json={"username": "bob"}, headers=key("refused"))
    assert (answer.status_code, answer.json()["error"]) == (422, "idempotency_key_reused")
    other_route = await instances[0].post("/posts", json=POST, headers=key("k"))
    assert other_route.status_code == 201


@pytest.mark.parametrize("username", ("", "a\tb", "x" * 513, "é" * 300, "a\u0000b"))
async def test_an_invalid_username_gets_422(instances: Instances, username: str) -> None:
    answer = await instances[0].post("/users", json={"username": username}, headers=key("k"))
    assert answer.status_code == 422
    again = await instances[0].post("/users", json={"username": username}, headers=key("k"))
    assert again.text == answer.text
