"""Nodes that use TLS between them."""

import socket
import ssl
from hashlib import sha256
from pathlib import Path

import httpx
import pytest

from namestore import NameStore
from namestore.errors import Unavailable
from namestore.localcluster import LocalCluster
from namestore.localcluster._files import tls_files
from namestore.server.config import TlsConfig
from namestore.server.engines.raft.messages import Hello
from namestore.server.engines.raft.transport.frames import greeting_frame
from tests.support.callers import Load
from tests.support.certificates import Authority
from tests.support.cluster import SERVE_SECONDS, finish, role_ids, running_cluster
from tests.support.history import History

pytestmark = [pytest.mark.cluster, pytest.mark.full]

# How a TLS record begins that only says why the connection ends.
ALERT = b"\x15\x03"


def test_only_nodes_of_the_cluster_are_answered(tmp_path: Path, history: History) -> None:
    """A peer without a certificate of the cluster's authority receives nothing, under load and
    while the leader changes."""
    with running_cluster(tmp_path / "cluster", tls=True) as cluster:
        leader, (claimed, other) = role_ids(cluster)
        name = cluster.config.name
        foreign = Authority(tmp_path / "foreign").issue(claimed, name)
        ours = tls_files(cluster.path, claimed)
        with Load(cluster.endpoints, history) as load:
            for node_id in cluster.node_ids:
                assert _answer(cluster, node_id, claimed, name, _context(None)) == b""
                assert _answer(cluster, node_id, claimed, name, _context(foreign)) == b""
                assert _answer(cluster, node_id, claimed, name, None)[:2] in (b"", ALERT)
            # With a valid certificate the same hello is answered: the cluster's name is wrong.
            answer = _answer(cluster, other, claimed, "another", _context(ours))
            assert b"belongs to cluster 'another'" in answer
            load.wait_for_answers(40)
            cluster.kill(leader)
            cluster.wait_for_leader(other_than=leader)
            load.wait_for_answers(40)
        finish(cluster, history)


def test_a_leader_whose_authority_is_removed_loses_its_peers(tmp_path: Path) -> None:
    """The leader itself goes on trusting both authorities, as one in a thief's hands would."""
    with running_cluster(tmp_path / "cluster", tls=True) as cluster:
        leader, others = role_ids(cluster)
        files, old = tls_files(cluster.path, leader), Authority(tmp_path / "old")
        kept = files.authority.read_text()
        files.authority.write_text(kept + old.certificate.read_text())
        issued = old.issue(leader, cluster.config.name)
        cluster.stop(leader)
        issued.certificate.replace(files.certificate)
        issued.key.replace(files.key)
        cluster.start(leader)
        cluster.wait_until_serving(timeout=SERVE_SECONDS)
        with cluster.connect(timeout=SERVE_SECONDS) as names:
            names.cluster.transfer_leadership(leader)
        files.authority.write_text(kept)  # the leader cannot load it, and keeps what it has
        cluster.wait_for_leader(other_than=leader, timeout=SERVE_SECONDS)
        with cluster.connect(*others, timeout=SERVE_SECONDS) as names:
            assert names.register("user:alice")
        with cluster.connect(leader) as names:
            assert names.lookup("user:alice", stale=True) is None


@pytest.mark.parametrize("authority", ("", 'authority = "tls/authority.pem"'))
def test_callers_need_a_token(tmp_path: Path, authority: str) -> None:
    """A cluster created with `tls=True` refuses callers without a token. `LocalCluster.connect`
    uses one, and a certificate if the nodes require it."""
    path = tmp_path / "cluster"
    config = LocalCluster.create(path, nodes=1, base_port=0, tls=True).config_path
    config.write_text(config.read_text().replace("[callers]", f"[callers]\n{authority}"))
    with LocalCluster(path) as cluster:
        cluster.start()
        cluster.wait_until_serving(timeout=SERVE_SECONDS)
        with cluster.connect(timeout=30) as names:
            assert names.register("user:alice")
        cluster.wait_until_equal(timeout=SERVE_SECONDS)
        with NameStore(cluster.endpoints, timeout=1) as names, pytest.raises(Unavailable):
            names.register("user:bob")
    log = (path / "n1.log").read_text()
    assert ("server.started" in log, "try_this" in log) == (True, False)


def test_the_console_shows_all_nodes_without_sending_its_viewers_token(tmp_path: Path) -> None:
    """Only n1 knows this token, so the others can only have answered the node's own."""
    path = tmp_path / "cluster"
    config = LocalCluster.create(path, base_port=0, tls=True).config_path
    with LocalCluster(path) as cluster:
        cluster.start("n2", "n3")
        viewer = f'name = "viewer"\nmay = ["check"]\nsha256 = "{sha256(b"viewer").hexdigest()}"'
        config.write_text(f"{config.read_text()}\n[[callers.tokens]]\n{viewer}\n")
        cluster.start("n1")
        cluster.wait_until_serving(timeout=SERVE_SECONDS)
        trusted = ssl.create_default_context(cafile=tls_files(path, "n1").authority)
        with httpx.Client(verify=trusted, headers={"Authorization": "Bearer viewer"}) as browser:
            assert browser.get(f"{cluster.http_url('n2').rstrip('/')}/v1/status").status_code == 401

            def shows_all() -> bool:
                shown = browser.get(f"{cluster.http_url('n1').rstrip('/')}/console/cluster").json()
                return [node["state"] for node in shown["nodes"]] == ["serving"] * 3

            cluster.wait_until(shows_all, "the console shows all nodes")


def _context(files: TlsConfig | None) -> ssl.SSLContext:
    """Trusts everybody, and presents this certificate or none."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    if files is not None:
        context.load_cert_chain(files.certificate, files.key)
    return context


def _answer(
    cluster: LocalCluster, node_id: str, claimed: str, name: str, context: ssl.SSLContext | None
) -> bytes:
    """What a node's Raft port answers to a hello before it closes; no context: plaintext."""
    hello = greeting_frame(Hello(1, 1, name, "", claimed, "aa", True))
    host, _, port = cluster.config.node(node_id).raft.rpartition(":")
    answer = b""
    with socket.create_connection((host, int(port)), timeout=30) as plain:
        try:
            with plain if context is None else context.wrap_socket(plain) as connection:
                connection.sendall(hello)
                while chunk := connection.recv(4096):
                    answer += chunk
        except ssl.SSLError, ConnectionError:
            pass  # an alert, or a reset
    return answer
