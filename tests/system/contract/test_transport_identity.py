"""Who is let in: the reason of every refusal can be read by whoever was refused.

After each attempt nothing was handed to the engine, and two honest nodes still talk.
"""

from dataclasses import replace
from pathlib import Path

from msgspec import structs
from pysyncobj.node import Node

from namestore.server.engines.raft.messages import Hello
from tests.support.certificates import Authority
from tests.support.transports import Stage, Station, assert_honest_peers_talk


def refused(stage: Stage, a: Station, b: Station) -> str:
    """b dials a; the reason why that came to nothing."""
    b.meet(a)
    stage.until(lambda: a.node_id in b.transport.refusals)
    assert not b.changes
    assert not a.messages
    return b.transport.refusals[a.node_id]


def test_a_refused_peer_learns_the_reason(stage: Stage) -> None:
    a, b = stage.station("n1"), stage.station("n2")
    a.verdicts["n2"] = "no member of this cluster"
    assert refused(stage, a, b) == "no member of this cluster"
    a.verdicts.clear()
    stage.until(lambda: b.sees("n1"))
    assert "n1" not in b.transport.refusals


def test_a_successor_counts_only_if_it_was_dialed_and_has_proven_its_id(stage: Stage) -> None:
    reached: list[Hello] = []
    old, new = stage.station("n1", reached=reached.append), stage.station("n2")
    new.hello = structs.replace(new.hello, cluster_id="c2", predecessors=("c1",))
    old.verdicts["n2"] = new.verdicts["n1"] = "another cluster"
    refused(stage, old, new)
    old.transport.set_address("n3", new.address)
    old.transport.addNode(Node("n3"))
    stage.until(lambda: "n3" in old.transport.refusals)
    assert not reached
    refused(stage, new, old)
    assert reached[0] == new.hello


def test_another_cluster_and_unreadable_formats_are_refused(stage: Stage) -> None:
    """Nodes of two clusters on one machine do not mix."""
    a = stage.station("n1")
    b, c = stage.station("n2", cluster_name="other"), stage.station("n3")
    assert "'other', but 'n1' belongs to 'test'" in refused(stage, a, b)
    c.hello = structs.replace(c.hello, format_min=2, format_max=2)
    assert "formats 2 to 2" in refused(stage, a, c)


def test_a_wrong_node_behind_an_address_is_refused(stage: Stage) -> None:
    """Swapped addresses in a configuration do not connect a node under the wrong id."""
    a, b = stage.station("n1"), stage.station("n2")
    b.transport.set_address("n3", a.address)
    b.transport.addNode(Node("n3"))
    stage.until(lambda: "n3" in b.transport.refusals)
    assert "node 'n1' answers at the address of 'n3'" in b.transport.refusals["n3"]


def test_two_nodes_with_one_id_refuse_each_other(stage: Stage) -> None:
    """A copied configuration is noticed."""
    a, b = stage.station("n1"), stage.station("n2")
    b.hello = structs.replace(b.hello, node_id="n1")
    assert "two nodes have the id" in refused(stage, a, b)


def test_the_certificate_of_another_node_is_refused(stage: Stage, authority: Authority) -> None:
    """A node of the cluster cannot speak for another one of it."""
    a, b = stage.pair(tls=authority.issue)
    c = stage.station("n3", tls=authority.issue("n3"))
    c.hello = structs.replace(c.hello, node_id="n2")
    assert "its certificate names namestore://test/n3" in refused(stage, a, c)
    assert_honest_peers_talk(stage, a, b)


def test_another_authority_is_refused(stage: Stage, authority: Authority, tmp_path: Path) -> None:
    a, b = stage.pair(tls=authority.issue)
    c = stage.station("n3", tls=Authority(tmp_path).issue("n3"))
    assert "certificate is not accepted" in refused(stage, a, c)
    a.meet(c)
    stage.until(lambda: "n3" in a.transport.refusals)
    assert_honest_peers_talk(stage, a, b)


def test_a_new_authority_is_trusted_without_a_restart(
    stage: Stage, authority: Authority, tmp_path: Path
) -> None:
    """Nodes first trust both authorities. Then their certificates are replaced one by one."""
    new = Authority(tmp_path / "new")
    old_tls, new_tls = authority.issue("n1"), new.issue("n2")
    both = tmp_path / "both.pem"
    both.write_text(authority.certificate.read_text() + new.certificate.read_text())
    a = stage.station("n1", tls=old_tls)
    b = stage.station("n2", tls=replace(new_tls, authority=both))
    assert "unknown ca" in refused(stage, a, b)
    both.replace(old_tls.authority)
    stage.until(lambda: b.sees("n1"))


def test_a_removed_authority_ends_the_connections_of_its_nodes(
    stage: Stage, tmp_path: Path
) -> None:
    kept, removed = Authority(tmp_path / "kept"), Authority(tmp_path / "removed")
    both = kept.certificate.read_text() + removed.certificate.read_text()
    stations = []
    for node_id, authority in (("n1", kept), ("n2", kept), ("n3", removed)):
        (trusted := tmp_path / node_id).write_text(both)
        files = replace(authority.issue(node_id), authority=trusted)
        stations.append(stage.station(node_id, tls=files))
    a, b, c = stations
    for other in (b, c):
        a.meet(other)
        other.meet(a)
    stage.until(lambda: a.sees("n2") and a.sees("n3") and b.sees("n1") and c.sees("n1"))
    (tmp_path / "n1").write_text(kept.certificate.read_text())
    stage.until(lambda: "n3" in a.transport.refusals and "n1" in c.transport.refusals)
    assert a.transport.hellos_of("n3") == []
    stage.until(lambda: a.sees("n2") and b.sees("n1"))


def test_nodes_with_and_without_tls_do_not_connect(stage: Stage, authority: Authority) -> None:
    a, b = stage.station("n1", tls=authority.issue("n1")), stage.station("n2")
    a.meet(b)
    b.meet(a)
    for _ in range(60):
        stage.round()
    assert not a.changes
    assert not b.changes
    assert "TLS" in a.transport.refusals["n2"]
