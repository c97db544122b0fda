"""What each rpc answers in each kind of closed cluster. No outcome is unknown."""

import time
from collections.abc import Callable
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from namestore.api.methods import BY_NAME, SESSION
from namestore.errors import ClusterClosed
from namestore.server.config import dev_config
from namestore.server.core.commands import Close
from namestore.server.core.values import Cause
from namestore.server.service.node import Node
from namestore.server.service.unguarded import UnguardedNode
from tests.support.fake_engine import FakeEngine
from tests.support.registry_driver import RegistryDriver, register
from tests.support.trusting_node import TrustingNode

ANN = {"name": "user:ann", "owner": "ann", "request_id": b"1"}
EU = {"database": "eu", "identity": "first"}
# The fields of a valid request. A session only carries other calls.
FIELDS: dict[str, dict[str, Any]] = {
    "Register": ANN,
    "RegisterMany": {
        "names": ["user:bob"],
        "owner": "bob",
        "request_id": b"1",
        "mode": "INDEPENDENT",
    },
    "RegisterSlug": {"prefix": "post:", "request_id": b"1"},
    "Release": ANN,
    "Update": ANN | {"payload": b"new"},
    "Confirm": ANN,
    "Rename": {"from_name": "user:ann", "to_name": "user:an", "owner": "ann", "request_id": b"1"},
    "Erase": {"owner": "ann", "request_id": b"1"},
    "Claim": EU | {"claim_id": "c1", "owner": "bob", "names": ["user:bob"]},
    "Settle": EU | {"committed": ["c1"]},
    "Adopt": EU | {"names": ["user:bob"], "owners": ["bob"]},
    "ReportDatabase": EU,
    "ReplaceDatabase": EU | {"request_id": b"1"},
    "ResetDatabase": {"database": "eu"},
    "PutNamespace": {
        "namespace": {"name": "user", "policy": {"profile": "USERNAME"}},
        "request_id": b"1",
    },
    "Check": {"names": ["user:ann"]},
    "Suggest": {"name": "user:ann"},
    "Lookup": {"name": "user:ann"},
    "LookupMany": {"names": ["user:ann"]},
    "History": {"name": "user:ann"},
    "List": {},
    "Export": {},
    "Backup": {},
    "Watch": {},
    "ListClaims": {},
    "ListDatabases": {},
    "ListDatabaseChanges": {"database": "eu"},
    "GetNamespace": {"name": "user"},
    "ListNamespaces": {},
    "Status": {},
    "AddMember": {"member": {"node_id": "n2", "raft_address": "n2:1", "grpc_address": "n2:2"}},
    "RemoveMember": {"node_id": "n2"},
    "TransferLeadership": {},
    "OpenCluster": {},
    "SetTime": {},
}
# Each closed cluster refuses these.
OF_APPLICATIONS = {
    *("Register", "RegisterMany", "RegisterSlug", "Release", "Update", "Confirm", "Rename"),
    *("Claim", "Adopt"),
}
# A cluster without data answers only these.
NEED_NO_DATA = {
    *("Status", "Watch", "GetNamespace", "ListNamespaces"),
    *("ListClaims", "ListDatabases", "ListDatabaseChanges"),
    *("AddMember", "RemoveMember", "TransferLeadership", "OpenCluster", "SetTime"),
}
NEED_DATA = set(FIELDS) - NEED_NO_DATA


def _with_a_name(cause: Cause) -> Callable[[RegistryDriver], object]:
    return lambda registry: registry.apply(register("0", "user:ann", "ann"), Close(cause))


# How each kind of closed cluster arises, and the calls that it refuses.
KINDS: dict[str, tuple[Callable[[RegistryDriver], object], set[str]]] = {
    "without data": (lambda _: None, NEED_DATA),
    "emptied under a node": (lambda registry: registry.apply(Close(Cause.COMMITS_LOST)), NEED_DATA),
    "being rebuilt": (lambda registry: registry.apply(Close(Cause.REQUESTED)), OF_APPLICATIONS),
    **{cause.name: (_with_a_name(cause), OF_APPLICATIONS) for cause in Cause},
}


async def is_refused(node: Node, rpc: str, **fields: Any) -> bool:
    """Makes a call. Returns True for `ClusterClosed`, and raises any other error."""
    method = BY_NAME[rpc]
    request: Any = method.request_type(**FIELDS[rpc] | fields)
    if rpc == "SetTime":
        request.caller_time.seconds = int(time.time())
    if rpc == "ListDatabaseChanges":
        request.after = node.engine_status().meta.revision
    answer = getattr(UnguardedNode(node), method.call)(request, 30)
    try:
        if method.streams:
            async with aclosing(answer):
                await anext(answer)
        else:
            await answer
    except ClusterClosed:
        return True
    return False


def closed_node(kind: str, directory: Path) -> Node:
    engine = FakeEngine()
    KINDS[kind][0](engine.registry)
    return TrustingNode(engine, replace(dev_config(directory), starts_open=False), "dev")


@pytest.mark.parametrize("kind", KINDS)
async def test_each_call_works_or_says_that_the_cluster_is_closed(
    kind: str, tmp_path: Path
) -> None:
    every_rpc = set(BY_NAME) - {SESSION.name}
    refused = {rpc for rpc in every_rpc if await is_refused(closed_node(kind, tmp_path), rpc)}
    assert refused == KINDS[kind][1]


@pytest.mark.parametrize("kind", ("without data", "emptied under a node"))
async def test_no_option_lets_a_cluster_without_data_call_a_name_free(
    kind: str, tmp_path: Path
) -> None:
    node = closed_node(kind, tmp_path)
    assert await is_refused(node, "Adopt", dry_run=True)
    assert await is_refused(node, "Adopt", repair=True)
    assert await is_refused(node, "ResetDatabase", dry_run=True)
    assert await is_refused(node, "PutNamespace", dry_run=True)
    for rpc in ("Check", "Suggest", "Lookup", "LookupMany", "History", "List"):
        assert await is_refused(node, rpc, consistency="STALE")


@pytest.mark.parametrize(("kind", "must_wait"), (("being rebuilt", True), ("RESTORED", False)))
async def test_only_a_person_registers_the_names_of_rows_in_a_rebuild(
    kind: str, must_wait: bool, tmp_path: Path
) -> None:
    node, protected = closed_node(kind, tmp_path), {"identity": "first/server", "repair": True}
    for dry_run in (True, False):
        as_agent = protected | {"without_override": True, "dry_run": dry_run}
        assert await is_refused(node, "Adopt", **as_agent) is must_wait
    assert not await is_refused(node, "Adopt", **protected)
    assert not await is_refused(node, "Adopt", repair=True, without_override=True)
