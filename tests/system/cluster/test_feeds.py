"""Feeds and exports of a real cluster, while its leaders change."""

import functools
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

from namestore import NameStore
from namestore.errors import NoLeader, NoQuorum
from namestore.localcluster import LocalCluster
from namestore.v1 import registry_pb2 as pb
from namestore.v1.registry_pb2_grpc import NameRegistryStub
from tests.support.callers import Load, in_thread
from tests.support.cluster import SERVE_SECONDS, endpoints_of, finish, repair, role_ids
from tests.support.history import History
from tests.support.stubs import error_from_rpc

pytestmark = pytest.mark.cluster


def _copy(store: NameStore, until: list[int]) -> dict[str, int]:
    """Names with their create_revision, from events alone, up to the revision in `until`."""
    copy: dict[str, int] = {}
    with store.watch(from_revision=1) as feed:
        for expected, event in enumerate(feed, 1):
            assert event.revision == expected, "every change once, in order"
            if event.record is not None:
                copy[event.record.name] = event.record.create_revision
                if event.kind == "RELEASED":
                    del copy[event.record.name]
            if until and expected >= until[0]:
                return copy
    raise AssertionError("the feed ended")


@pytest.mark.full
def test_a_copy_follows_through_leader_changes(cluster: LocalCluster, history: History) -> None:
    """It is kept by events alone. In the end it equals an export, record for record."""
    until: list[int] = []
    with NameStore(cluster.endpoints, timeout=SERVE_SECONDS) as store:
        copied = in_thread(lambda: _copy(store, until))
        with Load(cluster.endpoints, history) as load:
            for change in (cluster.kill, cluster.stop, cluster.pause):
                load.wait_for_answers(30)
                leader, _ = role_ids(cluster)
                change(leader)
                cluster.wait_for_leader(other_than=leader)
                repair(cluster)
            load.wait_for_answers(30)
        finish(cluster, history)
        with store.export() as export:
            expected = {record.name: record.create_revision for record in export}
        until.append(export.revision)
        store.register("user:the-last")  # so that the copy sees `until`
        copy = copied()
    assert isinstance(copy, dict)
    copy.pop("user:the-last", None)
    assert copy == expected


@pytest.mark.full
def test_a_feed_moves_away_from_a_paused_node(cluster: LocalCluster) -> None:
    """No connection breaks; the client notices the silence and resumes at another node."""
    with NameStore(cluster.endpoints, timeout=SERVE_SECONDS) as store:
        with store.export() as export:
            revision = export.revision
        with store.watch(from_revision=revision + 1) as feed:
            for number, paused in enumerate(cluster.node_ids):  # one of them serves the feed
                cluster.pause(paused)
                others = [node_id for node_id in cluster.node_ids if node_id != paused]
                with NameStore(endpoints_of(cluster, others), timeout=SERVE_SECONDS) as writer:
                    assert writer.register(f"user:paused-{number}")
                event = next(feed)
                assert event.record is not None
                assert event.record.name == f"user:paused-{number}"
                repair(cluster)
            assert feed.resumes >= 1


@pytest.mark.full
def test_a_node_without_a_majority_ends_its_feeds(cluster: LocalCluster) -> None:
    leader, (alone, other) = role_ids(cluster)
    with grpc.insecure_channel(cluster.endpoint(alone)) as channel:
        stub = NameRegistryStub(channel)
        stream = stub.Watch(pb.WatchRequest())
        stream.initial_metadata()
        assert stub.Register(pb.RegisterRequest(name="user:alone")).registered
        assert next(stream).record.name == "user:alone"
        for node_id in (leader, other):
            cluster.pause(node_id)
        new = functools.partial(stub.Watch, pb.WatchRequest(from_revision=1), timeout=5.0)
        for feed in (lambda: stream, new):
            with pytest.raises(grpc.RpcError) as caught:
                list(feed())
            assert isinstance(error_from_rpc(caught.value), NoQuorum | NoLeader)


@pytest.mark.full
def test_an_export_is_the_registry_at_its_revision(cluster: LocalCluster) -> None:
    names = [f"export:{number:05}" for number in range(1500)]
    stop, exports = threading.Event(), dict[int, dict[str, int]]()

    def move(share: list[str]) -> None:
        while not stop.is_set():
            for name in share:
                if not stop.is_set():
                    store.rename(name, f"{name}-moved", "ann")
                    store.rename(f"{name}-moved", name, "ann")

    with NameStore(cluster.endpoints, timeout=SERVE_SECONDS) as store:
        assert all(store.register_many(names, "ann", b"p" * 1000))
        with ThreadPoolExecutor(4) as movers:
            moving = [movers.submit(move, names[share::4]) for share in range(4)]
            try:
                for node_id in cluster.node_ids:
                    with NameStore(cluster.endpoint(node_id), timeout=SERVE_SECONDS) as near:
                        export = near.export("export:")
                        exports[export.revision] = {r.name: r.create_revision for r in export}
            finally:
                stop.set()
            for each in moving:
                each.result()
        seen = {name for exported in exports.values() for name in exported}
        holdings = {n: store.history(n).holdings for n in {*names, *seen}}
    assert len(exports) == 3
    for revision, exported in exports.items():
        assert exported == {
            name: holding.create_revision
            for name, held in holdings.items()
            for holding in held
            if holding.create_revision <= revision
            and (not holding.end_revision or revision < holding.end_revision)
        }
