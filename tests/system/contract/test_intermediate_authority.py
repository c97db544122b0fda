"""An intermediate authority is enough on every connection, and makes no sibling trusted."""

import asyncio
import base64
import ssl
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from namestore import NameStore
from namestore.server.access.callers import Callers
from namestore.server.access.providers import fetch
from namestore.server.config import CallersConfig, CertificateConfig, ClusterConfig, NodeConfig
from namestore.server.console.cluster_view import ClusterView
from namestore.server.engines.raft.transport.tls import load_contexts
from namestore.v1 import cluster_pb2 as pb
from tests.support.company import Company
from tests.support.served_node import ServedNode, served_node


@pytest.fixture(scope="module")
def company(tmp_path_factory: pytest.TempPathFactory) -> Company:
    return Company(tmp_path_factory.mktemp("company"))


@pytest.fixture(scope="module")
def callers(company: Company) -> CallersConfig:
    files = company.ours.issue("dev")
    rights = (CertificateConfig("namestore://test/n1", ("*",)),)
    return CallersConfig(files.certificate, files.key, files.authority, certificates=rights)


@pytest.fixture(scope="module")
def node(callers: CallersConfig, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServedNode]:
    with served_node(tmp_path_factory.mktemp("node"), callers) as served:
        yield served


@pytest.fixture(autouse=True)
def strict_defaults(monkeypatch: pytest.MonkeyPatch) -> None:
    """Gives every Python the default of 3.13 that refuses the company's authorities."""
    original = ssl.create_default_context

    def create(**options: Any) -> ssl.SSLContext:
        context = original(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", create)


def error_of_client(node: ServedNode, company: Company, tls: Any) -> str:
    mine = company.ours.issue("n1")
    with NameStore(node.endpoint, tls=tls, certificate=(mine.certificate, mine.key)) as names:
        (answer,) = names.cluster.status(timeout=60)
    return answer.error.message if answer.error else ""


def test_raft(company: Company) -> None:
    """Loading the files includes a handshake of the node with itself."""
    assert load_contexts(company.ours.issue("n1"), "test", "n1")


def test_the_client(node: ServedNode, company: Company) -> None:
    inline = "base64:" + base64.b64encode(company.ours.certificate.read_bytes()).decode()
    assert error_of_client(node, company, company.ours.certificate) == ""
    assert error_of_client(node, company, inline) == ""
    assert "handshake failed" in error_of_client(node, company, company.sibling.certificate)


def test_a_callers_own_context_keeps_its_rules(node: ServedNode, company: Company) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(company.ours.certificate)
    assert "handshake failed" in error_of_client(node, company, context)


def test_callers_over_http(node: ServedNode, company: Company) -> None:
    def status(certificate: Path, key: Path) -> int:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(company.root)
        context.load_cert_chain(certificate, key)
        return httpx.get(f"{node.http}/metrics", verify=context, timeout=60).status_code

    mine, stranger = company.ours.issue("n1"), company.sibling.issue("n1")
    assert status(mine.certificate, mine.key) == 200
    with pytest.raises(httpx.TransportError):
        status(stranger.certificate, stranger.key)


def test_the_console(
    node: ServedNode, company: Company, callers: CallersConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("namestore.server.console.cluster_view._PATIENCE_S", 60)
    addresses = {"n1": "127.0.0.1:1", "dev": node.endpoint}
    listed = (NodeConfig(*each, "127.0.0.1:0", Path("unused")) for each in addresses.items())
    config = ClusterConfig("test", tuple(listed), tls=company.ours.issue("n1"), callers=callers)
    members = [pb.Member(node_id=each, voter=True) for each in addresses]
    own = pb.StatusResponse(node_id="n1", raft=pb.RaftStatus(members=members))
    shown = asyncio.run(ClusterView(config, Callers(callers)).nodes(own))
    assert {each["nodeId"]: each["state"] for each in shown["nodes"]}["dev"] == "serving"


def test_requests_to_an_identity_provider(
    node: ServedNode, company: Company, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The machine trusts the authority. The node's probe stands for a page of the provider."""
    monkeypatch.setenv("SSL_CERT_FILE", str(company.ours.certificate))
    assert fetch(f"{node.http}/livez")
    monkeypatch.setenv("SSL_CERT_FILE", str(company.sibling.certificate))
    with pytest.raises(OSError, match="CERTIFICATE_VERIFY_FAILED"):
        fetch(f"{node.http}/livez")
