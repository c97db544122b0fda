"""Server-sent events, as a browser reads them."""

import json
from collections.abc import Iterator
from itertools import islice
from typing import Any

import httpx
import pytest

from tests.support.eventually import eventually
from tests.support.served_node import ServedNode

Block = dict[str, str]


@pytest.fixture
def client(node: ServedNode) -> Iterator[httpx.Client]:
    with httpx.Client(base_url=node.http, timeout=30) as opened:
        yield opened


def blocks(response: httpx.Response) -> Iterator[Block]:
    """What stands between two empty lines: the fields of an event."""
    block: Block = {}
    for line in response.iter_lines():
        if line:
            field, _, value = line.partition(": ")
            block[field] = value
        else:
            yield block
            block = {}


def register(client: httpx.Client, name: str) -> None:
    assert client.put(f"/v1/names/{name}", json={"owner": "ann"}).status_code == 201


def change(block: Block) -> tuple[str, str, str]:
    event: dict[str, Any] = json.loads(block["data"])
    assert event["revision"] == block["id"]
    return block["id"], event["kind"], event["record"]["name"]


def test_a_feed_continues_after_the_last_event_that_was_read(client: httpx.Client) -> None:
    """Last-Event-ID overrides the start revision in the URL, as a reconnecting browser needs."""
    for name in ("user:a", "post:a", "user:b"):
        register(client, name)
    address = "/v1/events?prefix=user:&from_revision=1"
    with client.stream("GET", address) as response:
        assert response.headers["Content-Type"].startswith("text/event-stream")
        changes = list(map(change, islice(with_data(response), 2)))
    assert changes == [("1", "REGISTERED", "user:a"), ("3", "REGISTERED", "user:b")]
    with client.stream("GET", address, headers={"Last-Event-ID": "1"}) as response:
        assert change(next(with_data(response))) == changes[1]


def with_data(response: httpx.Response) -> Iterator[Block]:
    return (block for block in blocks(response) if "data" in block)


def test_a_feed_sends_its_start_revision_at_once(client: httpx.Client) -> None:
    """A browser that loses its connection before the first event then misses nothing."""
    register(client, "user:a")
    with client.stream("GET", "/v1/events") as response:
        found = blocks(response)
        assert next(found) == {"retry": "1000"}
        assert next(found) == {"id": "1"}


def test_a_feed_that_ends_reports_why(node: ServedNode, client: httpx.Client) -> None:
    """An invalid request gets an error response instead of a feed."""
    for last_id in ("yesterday", ""):
        answer = client.get("/v1/events", headers={"Last-Event-ID": last_id}, timeout=5)
        assert (answer.status_code, answer.json()["reason"]) == (400, "INVALID_ARGUMENT")
    with client.stream("GET", "/v1/events") as response:
        found = blocks(response)
        next(found)
        node.begin_stop()
        *_, last = found
    assert last["event"] == "problem"
    assert json.loads(last["data"])["reason"] == "SHUTTING_DOWN"


def test_a_disconnected_watcher_is_removed_at_once(client: httpx.Client) -> None:
    with client.stream("GET", "/v1/events") as response:
        found = blocks(response)
        next(found)
        assert client.get("/v1/status").json()["watchers"] == 1
    eventually(lambda: client.get("/v1/status").json()["watchers"] == 0, "the feed has ended")
