"""`--wipe-and-rejoin`: what it waits for, and what it refuses, before anything is removed."""

from collections.abc import Callable
from pathlib import Path
from unittest.mock import MagicMock

import pytest

from namestore.client.values.cluster import EndpointStatus, MemberState, NodeRole, PeerState
from namestore.errors import ConfigError, NoQuorum, OutcomeUnknown, Unavailable
from namestore.server.config import ClusterConfig, NodeConfig, dev_config
from namestore.server.core.errors import MemberRemoved
from namestore.server.engines.interface import Role
from namestore.server.engines.raft.engine import open_engine
from namestore.server.recovery import peers as peers_module
from namestore.server.recovery import rejoin
from namestore.server.storage.data_dir import KnownMember, note_members, wipe
from tests.support.observed_store import status_of

NODES = ("n1", "n2", "n3")


class Others:
    """The other nodes: how they answer, look by look, and what they were told."""

    def __init__(self, *looks: EndpointStatus) -> None:
        self.looks = list(looks)
        self.cluster = self
        self.removed: list[str] = []
        self.error: Exception | None = None
        self.now = 0.0

    def __call__(self, addresses: list[str], **_: object) -> Others:
        self.asked = addresses
        return self

    def __enter__(self) -> Others:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def status(self, **_: object) -> list[EndpointStatus]:
        look = self.looks.pop(0) if len(self.looks) > 1 else self.looks[0]
        return [EndpointStatus(address, look.node, None) for address in self.asked]

    def remove_member(self, node_id: str, **_: object) -> None:
        if self.error is not None:
            raise self.error
        self.removed.append(node_id)

    def sleep(self, seconds: float) -> None:
        self.now += seconds


def leads(*connected: str) -> EndpointStatus:
    """n1 leads three members, and is connected to these."""
    members = tuple(MemberState(node, f"{node}:1", f"{node}:2", voter=True) for node in NODES)
    peers = tuple(PeerState(node, node in connected, None, None) for node in NODES[1:])
    return status_of("n1", NodeRole.LEADER, members=members, peers=peers)


CANDIDATE = status_of("n1", NodeRole.CANDIDATE, has_quorum=False)


Leave = Callable[..., Role | None]


@pytest.fixture
def leave(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Leave:
    """Makes n2 leave the cluster of the other nodes."""
    nodes = tuple(NodeConfig(node, f"{node}:1", f"{node}:2", tmp_path / node) for node in NODES)

    def leave_and_wipe(
        others: Others, cluster: str = "test", *, confirmed: bool = True
    ) -> Role | None:
        monkeypatch.setattr(peers_module, "NameStore", others)
        config = ClusterConfig(cluster, nodes)
        return rejoin.leave_and_wipe(
            config, "n2", lambda _: confirmed, clock=lambda: others.now, sleep=others.sleep
        )

    return leave_and_wipe


@pytest.mark.parametrize(
    "before", ((CANDIDATE, CANDIDATE), (leads(),)), ids=("election", "restart")
)
def test_rejoin_waits_for_a_majority(leave: Leave, before: tuple[EndpointStatus, ...]) -> None:
    """The others may need a moment to elect a leader, or to connect after a restart."""
    others = Others(*before, leads("n3"))
    assert leave(others)
    assert others.removed == ["n2"]


@pytest.mark.parametrize("look", (CANDIDATE, leads("n2")), ids=("no leader", "one is left"))
def test_without_a_majority_nothing_is_removed(leave: Leave, look: EndpointStatus) -> None:
    others = Others(look)
    with pytest.raises(NoQuorum, match="run this command again"):
        leave(others)
    assert others.removed == []
    assert others.now > 0


def test_rejoin_fails_at_once_for_another_cluster(leave: Leave) -> None:
    """Waiting does not correct wrong addresses."""
    others = Others(leads("n3"))
    with pytest.raises(ConfigError, match="correct the grpc addresses"):
        leave(others, cluster="other")
    assert others.now == 0


def test_data_stays_unless_the_member_is_removed(
    leave: Leave, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The data stays if the operator declines, or if the outcome of the removal is unknown."""
    monkeypatch.setattr(rejoin, "wipe", lambda path: pytest.fail("the data was removed"))
    others = Others(leads("n3"))
    assert not leave(others, confirmed=False)
    others.error = OutcomeUnknown("the leader changed meanwhile")
    with pytest.raises(OutcomeUnknown):
        leave(others)


def test_a_voter_does_not_leave_while_the_monitor_replaces_it(leave: Leave) -> None:
    members = MemberState("n1", "", "", voter=True), MemberState("n2-gen2", "", "", voter=False)
    peers = (PeerState("n2-gen2", True, None, None),)
    others = Others(status_of("n1", NodeRole.LEADER, members=members, peers=peers))
    with pytest.raises(Unavailable, match="members remove n2-gen2"):
        leave(others)
    assert others.removed == []
    rejoin.check_not_replaced("n2-gen3", members)


def test_a_replica_stays_a_member_and_does_not_come_back_as_a_voter(leave: Leave) -> None:
    members = MemberState("n1", "", "", voter=True), MemberState("n2", "", "", False, replica=True)
    others = Others(status_of("n1", NodeRole.LEADER, members=members, peers=()))
    assert leave(others) is Role.REPLICA
    assert others.removed == []


@pytest.mark.parametrize("is_voter", (False, True))
async def test_a_node_does_not_join_beside_the_one_that_replaces_it(
    is_voter: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """n2 came back and left for a repair while the monitor was replacing it."""
    members = (
        MemberState("n1", "n1:1", "n1:2", voter=True),
        MemberState("n2-gen2", "n4:1", "n4:2", voter=is_voter),
    )
    store = Others(status_of("n1", NodeRole.LEADER, members=members))
    store.add_member = MagicMock()
    monkeypatch.setattr(peers_module, "NameStore", store)
    nodes = tuple(NodeConfig(node, f"{node}:1", f"{node}:2", tmp_path / node) for node in NODES)
    with pytest.raises(MemberRemoved, match="n2-gen2 replaces it"):
        await rejoin.join(ClusterConfig("test", nodes), "n2")
    await rejoin.join(ClusterConfig("test", nodes), "n3")
    assert [call.args[0] for call in store.add_member.call_args_list] == ["n3"]


def test_an_emptied_node_that_has_known_members_starts_no_cluster(tmp_path: Path) -> None:
    """It is the only node in its configuration. Its list of members has a damaged line."""
    note_members(tmp_path, [KnownMember("n2", "127.0.0.1:1", "127.0.0.1:2")])
    (tmp_path / "members").write_bytes(b"\xff n3 h:1\n" + (tmp_path / "members").read_bytes())
    wipe(tmp_path)
    engine = open_engine(dev_config(tmp_path), "dev", on_fatal=lambda _: None)
    engine.start()
    try:
        status = engine.status()
    finally:
        engine.stop(10)
    assert [member.node_id for member in status.members] == ["dev", "n2"]
    assert "does not start a new one" in " ".join(status.warnings)
