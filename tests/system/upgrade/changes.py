"""Changes of a cluster under load, with the commands from `docs/`."""

import secrets
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from hashlib import sha256

from namestore import NameStore
from namestore.certificates import AUTHORITY_FILE, issue_certificate, make_authority
from namestore.errors import Unauthenticated
from namestore.localcluster import LocalCluster
from namestore.localcluster._files import TLS, choose_addresses, render_config, secure_node
from namestore.localcluster._process import HOST
from tests.support.cluster import SERVE_SECONDS, environment_of, logs_of_failures, set_addresses
from tests.support.linearizability import Violation
from tests.system.upgrade.releases import PRESENT
from tests.system.upgrade.run import Run, wait, wait_until_ready


def change(run: Run, what: Callable[[Run, LocalCluster], None]) -> str:
    """Changes a cluster of three nodes.

    Args:
        run: A new run.
        what: `restart`, `move`, `grow` or `renew`.

    Returns:
        A summary of the calls.

    Raises:
        Violation: A call or a command failed, or the history is not linearizable.
        LocalClusterError: A node does not serve.
    """
    with (
        LocalCluster.create(
            run.path / "cluster", nodes=3, base_port=0, tls=what is renew
        ) as cluster,
        logs_of_failures(cluster),
    ):
        cluster.start()
        cluster.wait_until_serving(timeout=SERVE_SECONDS)
        with run.callers(cluster, PRESENT):
            what(run, cluster)
        return run.verdict(cluster)


def restart(run: Run, cluster: LocalCluster) -> None:
    """Restarts all nodes."""
    run.begin("all nodes restart")
    program = shlex.join((sys.executable, "-m", "namestore", "local-cluster"))
    place = shlex.quote(str(cluster.path))
    command = f"{program} stop {{id}} --dir {place} && {program} start {{id}} --dir {place}"
    _cli(cluster, "cluster", "rolling-restart", "--run", command)


def move(run: Run, cluster: LocalCluster) -> None:
    """Moves the leader to another address, and back."""
    node = cluster.config.node(cluster.wait_for_leader(timeout=SERVE_SECONDS))
    new_grpc, new_raft, _ = choose_addresses(1, 0)["n1"]
    with NameStore(f"{cluster.endpoints},{new_grpc}", timeout=run.timeout_seconds) as store:
        for grpc, raft in (new_grpc, new_raft), (node.grpc, node.raft):
            run.begin(f"{node.id} moves to {grpc}")
            cluster.stop(node.id)
            set_addresses(cluster, node.id, {node.id: (grpc, raft)})
            cluster.start(node.id)
            _cli(cluster, "members", "add", node.id, "--raft", raft, "--grpc", grpc)
            wait_until_ready(store)


def grow(run: Run, cluster: LocalCluster) -> None:
    """Adds two nodes, and removes them."""
    path, config = cluster.path, cluster.config
    founders = {node.id: (node.grpc, node.raft, node.http) for node in config.nodes}
    addresses = founders | {k: v for k, v in choose_addresses(5, 0).items() if k not in founders}
    cluster.config_path.write_text(render_config(config.name, addresses))
    newcomers = [node_id for node_id in addresses if node_id not in founders]
    grown = LocalCluster(path)
    with NameStore(grown.endpoints) as store:
        for node_id in newcomers:
            run.begin(f"{node_id} joins")
            grown.start(node_id)
            grpc, raft, _ = addresses[node_id]
            _cli(cluster, "members", "add", node_id, "--raft", raft, "--grpc", grpc)
        wait_until_ready(store)
        for node_id in newcomers:
            run.begin(f"{node_id} leaves")
            _cli(cluster, "members", "remove", node_id)
            wait(lambda node_id=node_id: node_id not in grown.running(), f"{node_id} has stopped")  # type: ignore[misc]


def renew(run: Run, cluster: LocalCluster) -> None:
    """Replaces all certificates, their authority and the operator's token.

    Connections keep their certificates, so all nodes restart after each step.
    """
    tls, later = cluster.path / TLS, cluster.path / "later"
    authority, token_file = tls / AUTHORITY_FILE, tls / "operator.token"

    run.begin("new certificates")
    for node_id in cluster.node_ids:
        issue_certificate(tls, cluster.config.name, node_id, [HOST])
    restart(run, cluster)

    run.begin("new certificates of a second authority")
    make_authority(later)
    authority.write_text(authority.read_text() + (later / AUTHORITY_FILE).read_text())
    for node_id in cluster.node_ids:
        files = issue_certificate(later, cluster.config.name, node_id, [HOST])
        shutil.copy(files.certificate, tls)
        shutil.copy(files.key, tls)
    restart(run, cluster)

    run.begin("only the second authority")
    shutil.copy(later / AUTHORITY_FILE, tls)
    restart(run, cluster)

    run.begin("a second token")
    first, second = token_file.read_text(), secrets.token_hex(32)
    table = f'[[callers.tokens]]\nname = "operator-2"\nmay = ["*"]\nsha256 = "{_hash(second)}"\n'
    config = cluster.config_path.read_text() + table
    _configure(cluster, config)
    _wait_for_token(cluster, second, accepted=True)
    token_file.write_text(second)

    run.begin("only the second token")
    _configure(cluster, config.replace(_hash(first), _hash("none")))
    _wait_for_token(cluster, first, accepted=False)


def _hash(token: str) -> str:
    return sha256(token.encode()).hexdigest()


def _wait_for_token(cluster: LocalCluster, token: str, accepted: bool) -> None:
    """Waits until all nodes accept a token, or until all refuse it."""
    authority = cluster.path / TLS / AUTHORITY_FILE

    def is_done(endpoint: str) -> bool:
        with NameStore(endpoint, tls=authority, token=token) as store:
            try:
                return (store.lookup("user:none") is None) is accepted
            except Unauthenticated:
                return not accepted

    for node_id in cluster.node_ids:
        endpoint = cluster.endpoint(node_id)
        wait(lambda endpoint=endpoint: is_done(endpoint), f"{node_id} knows the change")  # type: ignore[misc]


def _configure(cluster: LocalCluster, config: str) -> None:
    """Changes the configuration of all nodes without a restart."""
    cluster.config_path.write_text(config)
    for node_id in cluster.node_ids:
        secure_node(cluster.path, cluster.config, node_id)


def _cli(cluster: LocalCluster, *arguments: str) -> None:
    """Runs `namestore-cli`. Raises `Violation` if it fails."""
    command = PRESENT.command("namestore", "cli", "--endpoints", cluster.endpoints, *arguments)
    done = subprocess.run(
        command, check=False, capture_output=True, text=True, env=environment_of(cluster)
    )
    if done.returncode:
        raise Violation(f"{shlex.join(arguments)} ended with {done.returncode}:\n{done.stderr}")
