"""An erasure reaches every node, and every later backup."""

from __future__ import annotations

from itertools import islice
from pathlib import Path

import pytest
from click.testing import CliRunner

from namestore import NameStore, embedded
from namestore.cli.main import cli
from namestore.localcluster import LocalCluster
from namestore.policy import PRESETS
from tests.support.cluster import SERVE_SECONDS

pytestmark = pytest.mark.cluster

NAME = "email:ann@example.org"


def answers(names: NameStore, revision: int) -> str:
    with names.watch(from_revision=1) as feed:
        events = list(islice(feed, revision))
    return repr([events, list(names.list(stale=True)), names.history(NAME, stale=True)])


def test_no_node_and_no_later_backup_has_an_erased_owner(
    cluster: LocalCluster, tmp_path: Path
) -> None:
    """One node is down meanwhile, and the others restart afterwards."""
    with NameStore(cluster.endpoints, timeout=SERVE_SECONDS) as names:
        names.put_namespace("email", PRESETS["email"])
        names.register(NAME, "account-17", b"born 1970")
        cluster.kill("n3")
        assert names.erase("account-17") == 1
        revision = names.register("email:bob@example.org", "bob").revision
    cluster.kill("n1")
    cluster.kill("n2")
    for node_id in cluster.node_ids:
        cluster.start(node_id)
    cluster.wait_until_equal(timeout=SERVE_SECONDS)
    found = []
    for node_id in cluster.node_ids:
        with NameStore(cluster.endpoint(node_id), timeout=SERVE_SECONDS) as names:
            found.append(answers(names, revision))
    url, restored = (tmp_path / "backups").as_uri(), tmp_path / "restored"
    for arguments in (
        ("--config", str(cluster.config_path), "--timeout", "60", "backup", "create", url),
        ("--data-dir", str(restored), "backup", "restore", url),
    ):
        assert CliRunner().invoke(cli, arguments).exit_code == 0
    with embedded.open(restored, timeout=SERVE_SECONDS) as names, names.backup() as chunks:
        found.append(repr(list(chunks)))
    for text in found:
        assert "bob@example.org" in text
        assert not [each for each in ("account-17", "ann@", "born") if each in text]
