"""A client without endpoints reads the variables of the command line."""

import pickle
from hashlib import sha256
from pathlib import Path

import pytest

from namestore import NameStore, errors
from namestore.server.config import CallersConfig, TokenConfig
from tests.support.certificates import Authority
from tests.support.served_node import served_node


def test_a_client_without_endpoints_reads_the_environment(
    authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = authority.issue("server")
    token = TokenConfig("app", sha256(b"app-token").digest(), ("register",))
    (tmp_path / "token").write_text("app-token\n")
    callers = CallersConfig(server.certificate, server.key, tokens=(token,))
    with served_node(tmp_path / "node", callers) as node:
        monkeypatch.setenv("NAMESTORE_ENDPOINTS", node.endpoint)
        monkeypatch.setenv("NAMESTORE_CA", str(authority.certificate))
        monkeypatch.setenv("NAMESTORE_TOKEN_FILE", str(tmp_path / "token"))
        with pickle.loads(pickle.dumps(NameStore())) as names:  # noqa: S301  # as if spawned
            assert names.register("user:ann")
        with NameStore(token="another") as names, pytest.raises(errors.Unauthenticated):
            names.register("user:bob")
        given = NameStore(node.endpoint, tls=authority.certificate)
        with given, pytest.raises(errors.Unauthenticated):  # it must not send the token
            given.register("user:bob")


def test_the_error_names_the_missing_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("NAMESTORE_ENDPOINTS", raising=False)
    with pytest.raises(errors.ConfigError, match="NAMESTORE_ENDPOINTS"):
        NameStore()
