"""A client's stale reads never go back in time, by scripted nodes on simulated time."""

import asyncio
import itertools
import sys
from typing import Any

import pytest

from namestore import errors
from namestore.client.transport.freshness import SeenRevision
from namestore.client.transport.interfaces import Silence
from namestore.policy import Policy
from namestore.v1 import namespaces_pb2 as ns
from namestore.v1 import registry_pb2 as pb
from tests.support.scripted_nodes import Scene, answer_plainly, simulated


@pytest.fixture
def scene() -> Scene:
    return Scene(1)


def bounds(request: Any) -> tuple[int, int | None]:
    is_limited = request.HasField("max_staleness")
    return request.min_revision, request.max_staleness.ToMilliseconds() if is_limited else None


@pytest.mark.parametrize(
    ("call", "arguments", "answer"),
    (
        ("register", ["user:a"], pb.RegisterResponse(registered=True, revision=12)),
        ("release", ["user:a"], pb.ReleaseResponse(revision=12)),
        ("lookup", ["user:a"], pb.LookupResponse(revision=12)),
        ("lookup_many", [["user:a"]], pb.LookupManyResponse(results=[{"revision": 12}])),
        ("put_namespace", ["user", Policy(profile="exact")], ns.PutNamespaceResponse(revision=12)),
        (
            "register_many",
            [["user:a", "user:b", "user:c"]],
            pb.RegisterManyResponse(
                granted={"first_revision": 11}, places=[0], results=[{"revision": 10}]
            ),
        ),
    ),
)
@simulated
async def test_a_stale_read_asks_for_the_highest_revision_seen(
    scene: Scene, call: str, arguments: list[Any], answer: Any
) -> None:
    checked = pb.CheckResponse(results=[{}], revision=12)
    scene.nodes["a:1"].script = [lambda _: answer, answer_plainly, lambda _: checked]
    scene.nodes["a:1"].status.revision = 99  # the status shows no names
    await scene.names.cluster.members()
    await getattr(scene.names, call)(*arguments)
    await scene.names.lookup("user:a", stale=True)
    await scene.names.check("user:a", stale=True, max_staleness=2)
    assert [bounds(seen[2]) for seen in scene.seen[1:]] == [(12, None), (12, 2000)]


@simulated
async def test_concurrent_reads_keep_their_own_bounds(scene: Scene) -> None:
    await scene.names.register("user:a")
    wanted = [(None, None), (0, None), (3, None), (4, None), (None, 1.5), (3, 0), (3, None)]
    await asyncio.gather(
        *(
            scene.names.lookup(f"user:{n}", stale=True, min_revision=revision, max_staleness=limit)
            for n, (revision, limit) in enumerate(wanted)
        )
    )
    sent = [bounds(each) for each in sorted(scene.asked("Lookup"), key=lambda each: each.name)]
    assert sent == [(7, None), (0, None), (3, None), (4, None), (7, 1500), (3, 0), (3, None)]


@simulated
async def test_a_read_without_bounds_does_not_wait_for_others(scene: Scene) -> None:
    scene.always(lambda asked: Silence.TIMED_OUT if asked.min_revision else answer_plainly(asked))
    scene.nodes["a:1"].script = [answer_plainly]
    await scene.names.register("user:a")
    stuck = [asyncio.ensure_future(scene.names.lookup("user:a", stale=True)) for _ in range(50)]
    await asyncio.sleep(0.1)
    assert await scene.names.lookup("user:a", stale=True, min_revision=0, timeout=1)
    await asyncio.gather(*stuck, return_exceptions=True)


@simulated
async def test_an_answer_from_an_older_revision_is_not_returned(scene: Scene) -> None:
    await scene.names.register("user:a")
    scene.always(lambda _: pb.LookupResponse(revision=6))
    with pytest.raises(errors.Unavailable, match="answered from revision 6"):
        await scene.names.lookup("user:a", stale=True, timeout=1)
    assert await scene.names.lookup("user:a", stale=True, min_revision=0) is None


@pytest.mark.parametrize(("cluster_id", "revision"), (("old", 7), ("new", 0)))
@simulated
async def test_the_revision_is_forgotten_only_with_its_cluster(
    scene: Scene, cluster_id: str, revision: int
) -> None:
    node = scene.nodes["a:1"]
    node.status.cluster_id = "old"
    await scene.names.register("user:a")
    node.connections[0].close()
    node.status.cluster_id = cluster_id
    await scene.names.lookup("user:a", stale=True)
    assert [each.min_revision for each in scene.asked("Lookup")] == [revision]


@simulated
async def test_a_cluster_that_was_replaced_behind_a_proxy_is_accepted(scene: Scene) -> None:
    """The connection stays, so the client does not see the new id. A caller's revision stays."""
    await scene.names.register("user:a")
    unknown = errors.InvalidRequest("no", field="min_revision", newest_revision="2")
    scene.always(lambda asked: unknown if asked.min_revision > 2 else answer_plainly(asked))
    with pytest.raises(errors.InvalidRequest):
        await scene.names.lookup("user:a", stale=True, min_revision=7)
    assert await scene.names.lookup("user:a", stale=True)
    assert [each.min_revision for each in scene.asked("Lookup")] == [7, 7, 2]


def test_a_thread_that_is_interrupted_anywhere_never_lowers_the_seen_revision() -> None:
    """Without the GIL, another thread can note a higher revision between any two instructions."""

    def after_interruption_at(step: int) -> int | None:
        seen, steps, tracer = SeenRevision(), itertools.count(), sys.gettrace()

        def trace(frame: Any, *_: Any) -> Any:
            frame.f_trace_opcodes = True
            if next(steps) == step:
                seen.note(9)
            return trace

        sys.settrace(trace)
        try:
            seen.note(5)
        finally:
            sys.settrace(tracer)
        return seen.revision if next(steps) > step else None

    assert set(itertools.takewhile(bool, map(after_interruption_at, itertools.count()))) == {9}
