"""The blog of examples/: names are unique across two instances that share no database."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import httpx
import pytest

from examples.blog.app import create_app
from namestore import testing

pytestmark = pytest.mark.full

Instances = list[httpx.AsyncClient]

ALICE = {"username": "alice"}
POST = {"title": "Hello, World!", "body": "Each name is given once."}


@pytest.fixture
async def registry() -> AsyncIterator[testing.MemoryStore]:
    with testing.registry() as names:
        yield names


@pytest.fixture
async def instances(
    registry: testing.MemoryStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Instances]:
    """Two instances with one registry. A crashed process of "eu" has left user:carol pending."""
    monkeypatch.chdir(tmp_path)
    await registry.aio.claims.claim("crashed", "eu", "carol", names=["user:carol"])
    async with AsyncExitStack() as stack:
        clients = []
        for region in ("us", "eu"):
            monkeypatch.setenv("BLOG_DATABASE", region)
            app = create_app(registry.aio)
            await stack.enter_async_context(app.router.lifespan_context(app))
            client = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://blog")
            clients.append(await stack.enter_async_context(client))
        listed = registry.aio.databases.list
        while sum(bool(each.last_sweep) for each in await listed()) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        yield clients


async def test_an_instance_sweeps_when_it_starts(instances: Instances) -> None:
    assert (await instances[0].post("/users", json={"username": "carol"})).status_code == 201


async def test_one_of_many_sign_ups_at_two_instances_is_granted(instances: Instances) -> None:
    answers = await asyncio.gather(*(instances[n % 2].post("/users", json=ALICE) for n in range(8)))
    assert sorted(answer.status_code for answer in answers) == [201] + [409] * 7
    reads = [await instance.get("/users/alice") for instance in instances]
    assert sorted(read.status_code for read in reads) == [200, 404]


async def test_slugs_come_from_titles_unless_they_are_chosen(instances: Instances) -> None:
    slugs = [(await instance.post("/posts", json=POST)).json()["slug"] for instance in instances]
    assert slugs == ["hello-world", "hello-world-2"]
    assert (await instances[1].get("/posts/hello-world-2")).json()["title"] == POST["title"]
    refused = await instances[1].post("/posts", json={**POST, "slug": "hello-world"})
    assert (refused.status_code, refused.json()["field"]) == (409, "slug")


async def test_renaming_and_deleting_a_user_release_names(
    instances: Instances, registry: testing.MemoryStore
) -> None:
    await instances[0].post("/users", json=ALICE)
    await instances[0].post("/posts", json={**POST, "author": "alice"})
    assert (await instances[0].patch("/users/alice", json={"username": "ali"})).status_code == 200
    assert (await instances[1].post("/users", json=ALICE)).status_code == 201
    assert (await instances[0].delete("/users/ali")).status_code == 204
    assert [record.name async for record in registry.aio.list()] == ["user:alice"]


@pytest.mark.parametrize("ending", ("unavailable", "unknown"))
async def test_a_sign_up_without_an_answer_writes_no_row_and_can_be_repeated(
    instances: Instances, registry: testing.MemoryStore, ending: testing.Ending
) -> None:
    registry.fail_next(ending, applied=True)
    assert (await instances[0].post("/users", json=ALICE)).status_code == 503
    assert (await instances[0].get("/users/alice")).status_code == 404
    assert (await instances[0].post("/users", json=ALICE)).status_code == 201


@pytest.mark.parametrize("username", ("", "a\tb", "x" * 31, "a/b", "a\u0000b"))
async def test_an_invalid_username_is_refused(instances: Instances, username: str) -> None:
    answer = await instances[0].post("/users", json={"username": username})
    assert answer.status_code in (409, 422)
