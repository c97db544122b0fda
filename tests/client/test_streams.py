"""Feeds, exports and backups when nodes fail, by scripted nodes on simulated time."""

import asyncio
from typing import Any

import pytest

from namestore import errors
from namestore.client.transport.interfaces import Silence
from namestore.v1 import cluster_pb2, records_pb2
from namestore.v1 import registry_pb2 as pb
from tests.support.scripted_nodes import Scene, simulated

LOST, SILENT = Silence.LOST, Silence.TIMED_OUT


@pytest.fixture
def scene() -> Scene:
    return Scene()


def event(revision: int, *more: int) -> pb.Event:
    others = [event(each) for each in more]
    return pb.Event(revision=revision, kind=pb.Event.REGISTERED, more=others)


def progress(revision: int, *, caught_up: bool = False) -> pb.Event:
    return pb.Event(revision=revision, kind=pb.Event.PROGRESS, caught_up=caught_up)


def page(revision: int, *names: str, count: int | None = None) -> pb.ExportResponse:
    records = [records_pb2.NameRecord(name=name) for name in names]
    return pb.ExportResponse(revision=revision, records=records, name_count=count)


def script(scene: Scene, *streams: list[Any]) -> None:
    """What each stream says, one after the other, whichever node is asked."""
    left = list(streams)
    scene.always(lambda _: left.pop(0))


async def taken(feed: Any, count: int) -> list[int]:
    return [(await anext(feed)).revision for _ in range(count)]


@pytest.mark.parametrize(
    "failure", (LOST, SILENT, errors.ShuttingDown("no"), errors.Overloaded("no"), None), ids=str
)
@simulated
async def test_a_feed_resumes_where_it_stopped(scene: Scene, failure: Any) -> None:
    """Events are handed out once and in order, whichever nodes they came from."""
    script(scene, [progress(4), event(5, 7), failure], [event(8), progress(20), LOST], [event(21)])
    async with scene.names.watch("user:") as feed:
        assert (await taken(feed, 4), feed.resumes) == ([5, 7, 8, 21], 2)
    assert [request.from_revision for request in scene.asked("Watch")] == [0, 8, 21]


@simulated
async def test_a_repeated_event_is_an_error(scene: Scene) -> None:
    script(scene, [event(5, 5)])
    with pytest.raises(errors.InvariantViolation, match="a feed that expected revision 6"):
        async for _ in scene.names.watch(from_revision=5):
            pass


@simulated
async def test_a_feed_raises_errors_that_another_node_cannot_fix(scene: Scene) -> None:
    gone = errors.RevisionCompacted("no", oldest_revision="9")
    script(scene, [gone], [event(5), gone])
    feed = scene.names.watch(from_revision=5)
    with pytest.raises(errors.RevisionCompacted):
        await anext(feed)
    assert await taken(feed, 1) == [5]
    with pytest.raises(errors.RevisionCompacted):
        await anext(feed)


@simulated
async def test_squashing_is_requested_until_the_feed_has_caught_up(scene: Scene) -> None:
    script(scene, [event(5), LOST], [event(9), progress(9, caught_up=True), LOST], [event(10)])
    feed = scene.names.watch(from_revision=1, squash=True)
    assert [(await taken(feed, 1), feed.caught_up)[1] for _ in range(3)] == [False, False, True]
    assert [request.squash for request in scene.asked("Watch")] == [True, True, False]


@simulated
async def test_cancelling_a_wait_loses_no_event(scene: Scene) -> None:
    script(scene, [progress(4), SILENT], [event(5)])
    async with scene.names.watch() as feed:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(feed), 1)
        assert await taken(feed, 1) == [5]


@simulated
async def test_an_export_returns_all_pages(scene: Scene) -> None:
    """It begins at another node if the first one cannot."""
    script(scene, [errors.Overloaded("no")], [page(7, "a:1", "a:2"), page(7, "a:3", count=3), None])
    async with scene.names.export() as export:
        assert export.revision == 7
        assert [record.name async for record in export] == ["a:1", "a:2", "a:3"]


@pytest.mark.parametrize(
    ("rest", "error"),
    (
        ([LOST], errors.Unavailable),
        ([SILENT], errors.Unavailable),
        ([None], errors.Unavailable),
        ([errors.Overloaded("too slow")], errors.Overloaded),
        ([page(8, "a:2", count=2), None], errors.InvariantViolation),
        ([page(7, "a:2", count=3), None], errors.InvariantViolation),
    ),
    ids=str,
)
@simulated
async def test_an_incomplete_export_always_raises(
    scene: Scene, rest: list[Any], error: type[Exception]
) -> None:
    script(scene, [page(7, "a:1"), *rest])
    export = scene.names.export()
    assert (await anext(export)).name == "a:1"
    for _ in range(2):
        with pytest.raises(error):
            await anext(export)


@simulated
async def test_a_backup_that_ends_early_with_the_status_ok_raises(scene: Scene) -> None:
    script(scene, [cluster_pb2.BackupChunk(data=b"first"), None])
    backup = scene.names.cluster.backup()
    assert await anext(backup) == b"first"
    with pytest.raises(errors.Unavailable, match="before the last page"):
        await anext(backup)


@simulated
async def test_a_list_is_read_page_by_page(scene: Scene) -> None:
    """A page that fails can be asked for again."""
    first = pb.ListResponse(records=[records_pb2.NameRecord(name="a:1")], next_page_token="t")
    second = pb.ListResponse(records=[records_pb2.NameRecord(name="a:2")])
    scene.nodes["a:1"].script = [first, errors.InvalidRequest("no"), second]  # type: ignore[list-item]
    names = scene.names.list("a:")
    found = [(await anext(names)).name]
    with pytest.raises(errors.InvalidRequest):
        await anext(names)
    assert found + [record.name async for record in names] == ["a:1", "a:2"]
    tokens = [request.page_token for request in scene.asked("List")]
    assert tokens == ["", "t", "t"]
