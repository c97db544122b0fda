"""When a damaged node may leave its cluster, and how an interrupted repair continues."""

import asyncio
from contextlib import nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest

from namestore.errors import OutcomeUnknown, PermissionDenied
from namestore.server.config import ClusterConfig, NodeConfig
from namestore.server.core.errors import DiskDamaged, StateDiverged
from namestore.server.recovery import peers, rejoin
from namestore.server.recovery.repair import SelfRepair
from namestore.server.storage import data_dir


@dataclass
class Scene:
    """n1 is damaged and stopped. n2 leads, and n3 follows."""

    config: ClusterConfig
    path: Path
    n2: Any
    n3: Any
    remove_member: Mock

    def fail_to_start(self) -> tuple[bool, str]:
        """Returns whether the process restarts, and otherwise its last message."""
        repair = SelfRepair(self.config, "n1", ())
        repair.restart = restart = Mock()
        message = repair.after_failed_start(DiskDamaged("a bad block")).message
        return restart.called, message

    @property
    def is_untouched(self) -> bool:
        return (self.path / "log").exists() and not data_dir.repair_step(self.path)


def _status(node_id: str) -> Any:
    status = SimpleNamespace(
        require_raft=lambda: status,
        node_id=node_id,
        cluster_name="home",
        cluster_id="c1",
        leader_id="n2",
        term=1,
        has_quorum=True,
        serving=True,
        damaged=False,
        members=[
            SimpleNamespace(
                node_id=f"n{i}",
                raft_address=f"h:1{i}",
                grpc_address=f"h:{i}",
                voter=True,
                replica=False,
            )
            for i in (1, 2, 3)
        ],
        peers=[SimpleNamespace(node_id="n1", connected=False)],
    )
    return status


@pytest.fixture
def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Scene:
    nodes = tuple(NodeConfig(f"n{i}", f"h:{i}", f"h:1{i}", tmp_path / f"n{i}") for i in (1, 2, 3))
    made = Scene(
        ClusterConfig("home", nodes), tmp_path / "n1", _status("n2"), _status("n3"), Mock()
    )
    data_dir.DataDirectory.open(made.path, "home", "n1").close()
    running = {"h:2": made.n2, "h:3": made.n3}

    def connect(_: ClusterConfig, addresses: list[str]) -> Any:
        answers = [SimpleNamespace(endpoint=a, node=running.get(a), error=None) for a in addresses]
        return nullcontext(
            Mock(cluster=Mock(status=lambda: answers, remove_member=made.remove_member))
        )

    monkeypatch.setattr(peers, "connect", connect)
    monkeypatch.setattr(rejoin, "_LEADER_SECONDS", 0.0)
    return made


def test_the_member_is_removed_before_its_files_are_set_aside(scene: Scene) -> None:
    had_log = []
    scene.remove_member.side_effect = lambda *_, **__: had_log.append((scene.path / "log").exists())
    assert scene.fail_to_start()[0]
    assert had_log == [True]
    assert scene.remove_member.call_args.kwargs["keep_seat"]
    assert {each.name for each in scene.path.iterdir()} == {
        "LOCK",
        "damaged",
        "members",
        "repairing",
    }
    assert {each.name for each in (scene.path / "damaged").iterdir()} == {
        "identity",
        "log",
        "state",
    }


@pytest.mark.parametrize(
    ("change", "reason"),
    (
        (lambda scene: setattr(scene.n3, "damaged", True), "only 1 of the 3"),
        (lambda scene: setattr(scene.n3, "serving", False), "only 1 of the 3"),
        (lambda scene: setattr(scene.n3, "cluster_id", "c2"), "only 1 of the 3"),
        (lambda scene: scene.n2.members.pop(), "only 1 of the 2"),
        (lambda scene: setattr(scene.n2, "leader_id", ""), "no leader"),
        (lambda scene: scene.n2.members.pop(0), "neither a voter nor"),
        (lambda scene: setattr(scene.n2.peers[0], "connected", True), "another node with the id"),
        (lambda scene: setattr(scene.n2.members[2], "node_id", "n1-gen2"), "is replacing n1"),
        (lambda scene: (scene.path / "damaged").mkdir(), "less than a day ago"),
        (lambda scene: data_dir.note_divergence(scene.path, StateDiverged("differs")), "differs"),
    ),
)
def test_an_unsafe_repair_changes_nothing_and_says_why(
    scene: Scene, change: Any, reason: str
) -> None:
    change(scene)
    restarts, message = scene.fail_to_start()
    assert (restarts, scene.remove_member.called, scene.is_untouched) == (False, False, True)
    assert message.startswith("a bad block")
    assert reason in message


def test_a_repair_asks_the_members_that_the_node_has_known_and_those_that_they_name(
    scene: Scene,
) -> None:
    """The node knows only n3, and the machine of a former member is gone."""
    scene.config = replace(scene.config, nodes=scene.config.nodes[:1])
    known = [data_dir.KnownMember(f"n{i}", f"h:1{i}", f"h:{i}") for i in (3, 9)]
    data_dir.note_members(scene.path, known)
    assert scene.fail_to_start()[0]
    assert [each.node_id for each in data_dir.known_members(scene.path)] == ["n2", "n3", "n9"]


def test_a_replica_stays_a_member_and_does_not_become_a_voter(scene: Scene) -> None:
    scene.n2.members[0].voter, scene.n2.members[0].replica = False, True
    assert scene.fail_to_start()[0]
    assert not scene.remove_member.called
    repair = SelfRepair(scene.config, "n1", ())
    with patch.object(rejoin, "join", side_effect=KeyError) as join, pytest.raises(KeyError):
        asyncio.run(repair.run(Mock(), None))
    assert join.call_args.kwargs == {"replica": True}


def test_a_refused_removal_changes_nothing(scene: Scene) -> None:
    scene.remove_member.side_effect = PermissionDenied("the right operate is missing")
    assert "operate" in scene.fail_to_start()[1]
    assert scene.is_untouched


def test_the_next_start_continues_after_a_removal_with_an_unknown_outcome(scene: Scene) -> None:
    scene.remove_member.side_effect = OutcomeUnknown("no answer"), None
    assert not scene.fail_to_start()[0]
    scene.n2.members.pop(0)
    SelfRepair(scene.config, "n1", ()).before_start()
    assert data_dir.repair_step(scene.path) == "joining"


def test_the_next_start_completes_an_interrupted_move(scene: Scene) -> None:
    data_dir.note_repair_step(scene.path, "moving")
    (scene.path / "damaged").mkdir()
    (scene.path / "log").rename(scene.path / "damaged" / "log")
    SelfRepair(scene.config, "n1", ()).before_start()
    assert {each.name for each in (scene.path / "damaged").iterdir()} == {
        "identity",
        "log",
        "state",
    }
    assert (scene.remove_member.called, data_dir.repair_step(scene.path)) == (False, "joining")
