"""A node calls the others for its repair and its console, also if callers need certificates."""

import asyncio
from pathlib import Path

import pytest

from namestore.server.access.callers import Callers
from namestore.server.config import CallersConfig, CertificateConfig, ClusterConfig, NodeConfig
from namestore.server.console.cluster_view import ClusterView
from namestore.server.recovery import peers
from namestore.v1 import cluster_pb2 as pb
from tests.support.certificates import Authority
from tests.support.served_node import served_node


def test_a_node_shows_other_nodes_a_certificate_of_their_own_authority(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Callers see a certificate of the company, whose authority identifies no caller."""
    nodes, company = Authority(tmp_path / "nodes"), Authority(tmp_path / "company")
    public = company.issue("n1")
    monkeypatch.setenv("NAMESTORE_CA", str(company.certificate))
    monkeypatch.setenv("SSL_CERT_FILE", str(company.certificate))
    monkeypatch.setattr("namestore.server.console.cluster_view._PATIENCE_S", 60)
    rights = (CertificateConfig("namestore://test/n1", ("operate",)),)
    callers = CallersConfig(public.certificate, public.key, nodes.certificate, certificates=rights)
    with served_node(tmp_path / "dev", callers) as other:
        addresses = {"n1": "127.0.0.1:1", "dev": other.endpoint}
        listed = (NodeConfig(*each, "127.0.0.1:0", Path("unused")) for each in addresses.items())
        config = ClusterConfig("test", tuple(listed), tls=nodes.issue("n1"), callers=callers)

        with peers.connect(config, [other.endpoint]) as store:
            (answer,) = store.cluster.status(timeout=60)
        assert answer.error is None

        members = [pb.Member(node_id=each, voter=True) for each in addresses]
        own = pb.StatusResponse(node_id="n1", raft=pb.RaftStatus(members=members))
        shown = asyncio.run(ClusterView(config, Callers(callers)).nodes(own))
        assert {each["nodeId"]: each["state"] for each in shown["nodes"]}["dev"] == "serving"
