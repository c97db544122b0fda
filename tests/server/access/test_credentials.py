"""Which credentials a node accepts, and what happens to open streams when one stops being valid."""

import json
import os
import time
from contextlib import aclosing, suppress
from functools import partial
from hashlib import sha256
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from namestore.errors import PermissionDenied, Unauthenticated
from namestore.server.access.callers import Callers
from namestore.server.config_file import load
from namestore.server.service.node import Node
from namestore.v1 import cluster_pb2
from namestore.v1 import registry_pb2 as pb
from tests.server.conftest import Call, Clock
from tests.support.running_node import until

pytest.importorskip("joserfc")

from joserfc import jwt
from joserfc.jwk import ECKey, KeySet

from namestore.server.access import issuers

CLUSTER = """
[cluster]
name = "shop"
[[nodes]]
id = "n1"
grpc = "127.0.0.1:7101"
raft = "127.0.0.1:7201"
data_dir = "n1"
[callers]
certificate = "n1.pem"
key = "n1.key"
authority = "clients.pem"
"""
# The sections that admit each kind of caller with all rights.
ADMIN, TOKEN = (
    f'[[callers.tokens]]\nname = "{name}"\nmay = ["*"]\n'
    f'sha256 = "{sha256(name.encode()).hexdigest()}"\n'
    for name in ("admin", "page")
)
ANONYMOUS = 'allow_anonymous = true\n[[callers.tokens]]\nname = "anonymous"\nmay = ["*"]\n'
CERTIFICATE = '[[callers.certificates]]\nname = "search"\nmay = ["*"]\n'
ISSUER = """
[[callers.issuers]]
issuer = "urn:shop"
audience = "names"
keys = "keys.json"
may_at_most = ["*"]
"""

KEY = ECKey.generate_key("P-256", {"kid": "one"})
EXPIRES_AT = int(Clock.now) + 300
JWT = jwt.encode(
    {"alg": "ES256", "kid": "one"},
    {"iss": "urn:shop", "aud": "names", "exp": EXPIRES_AT, "permissions": "*"},
    KEY,
)


class Credentials(Call):
    """A call with a token, or from a connection whose certificate has these names."""

    def __init__(self, token: str = "", **names: list[bytes]) -> None:
        super().__init__()
        self.metadata = (("authorization", f"Bearer {token}"),) if token else ()
        self.names = names

    def auth_context(self) -> dict[str, list[bytes]]:
        return self.names


class ConfigFile:
    """A configuration file with a section for one caller, and the `Callers` that read it."""

    def __init__(self, folder: Path, section: str) -> None:
        self._path = folder / "cluster.toml"
        self._moments = count()
        (folder / "keys.json").write_text(json.dumps(KeySet([KEY]).as_dict()))
        self.write(section)
        config = load(self._path).callers
        assert config is not None
        self.callers = Callers(config)

    def change(self, section: str) -> None:
        """Replaces the section, and makes the node read the file at once."""
        self.write(section)
        self.callers.reload()
        assert not self.callers.warnings()

    def write(self, section: str) -> None:
        self._path.write_text(CLUSTER + section + ADMIN)
        os.utime(self._path, (0, next(self._moments)))  # two writes can get the same time


@pytest.fixture(autouse=True)
def _tokens_age_by_the_clock(clock: Clock, monkeypatch: pytest.MonkeyPatch) -> None:
    async def sleep(seconds: float) -> None:
        clock.now += seconds

    monkeypatch.setattr(time, "time", clock)
    monkeypatch.setattr(issuers, "Issuers", partial(issuers.Issuers, clock=clock, sleep=sleep))


every_kind_of_caller = pytest.mark.parametrize(
    ("section", "credentials"),
    (
        pytest.param(TOKEN, Credentials("page"), id="token"),
        pytest.param(ANONYMOUS, Credentials(), id="anonymous"),
        pytest.param(CERTIFICATE, Credentials(peer_dns=[b"search"]), id="certificate"),
        pytest.param(ISSUER, Credentials(JWT), id="identity provider"),
    ),
)


@every_kind_of_caller
async def test_a_caller_that_was_added_and_removed_again_is_refused(
    tmp_path: Path, section: str, credentials: Credentials
) -> None:
    file = ConfigFile(tmp_path, "")
    file.change(section)
    assert await file.callers.identify(credentials)
    file.change("")
    with pytest.raises(Unauthenticated):
        await file.callers.identify(credentials)


@every_kind_of_caller
async def test_a_caller_that_loses_a_right_loses_its_open_feed(
    node: Node, tmp_path: Path, section: str, credentials: Credentials
) -> None:
    file = ConfigFile(tmp_path, section)
    before = await file.callers.guarded(node, credentials)
    async with aclosing(before.watch(pb.WatchRequest(from_revision=1), 5)) as feed:
        await anext(feed)
        file.change(section.replace('["*"]', '["check"]'))
        await node.register(pb.RegisterRequest(name="user:a"), 5)
        with pytest.raises(Unauthenticated, match="have changed"):
            await anext(feed)
    after = await file.callers.guarded(node, credentials)
    with pytest.raises(PermissionDenied):
        await anext(after.watch(pb.WatchRequest(), 5))


@pytest.mark.parametrize("is_streaming", (False, True), ids=("new call", "open stream"))
async def test_a_removed_token_is_refused_without_a_reload_or_another_call(
    node: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_streaming: bool
) -> None:
    file = ConfigFile(tmp_path, TOKEN)
    caller = await file.callers.guarded(node, Credentials("page"))
    file.write("")
    monotonic = time.monotonic
    monkeypatch.setattr(time, "monotonic", lambda: monotonic() + 2)
    if is_streaming:
        with pytest.raises(Unauthenticated):
            await caller.check_caller(True)
    with pytest.raises(Unauthenticated):
        await file.callers.identify(Credentials("page"))


async def test_a_feed_ends_with_its_token_but_an_export_may_finish(
    node: Node, tmp_path: Path, clock: Clock
) -> None:
    await node.register(pb.RegisterRequest(name="user:a"), 5)
    caller = await ConfigFile(tmp_path, ISSUER).callers.guarded(node, Credentials(JWT))
    async with aclosing(caller.watch(pb.WatchRequest(from_revision=1), 5)) as feed:
        await anext(feed)
        clock.now = EXPIRES_AT + issuers.LEEWAY_S
        with pytest.raises(Unauthenticated, match="expired"):
            await anext(feed)
    assert [each async for each in caller.export(pb.ExportRequest(), 5)]


async def test_an_open_stream_notices_a_withdrawn_key_without_other_calls(
    node: Node, tmp_path: Path, clock: Clock
) -> None:
    caller = await ConfigFile(tmp_path, ISSUER).callers.guarded(node, Credentials(JWT))
    (tmp_path / "keys.json").write_text('{"keys": []}')
    clock.now += 10

    async def has_ended() -> bool:
        with suppress(Unauthenticated):
            await caller.check_caller(True)
            return False
        return True

    await until(has_ended)


@pytest.mark.parametrize("section", (ANONYMOUS, CERTIFICATE), ids=("anonymous", "certificate"))
async def test_a_wrong_token_is_refused_even_if_the_caller_needs_none(
    tmp_path: Path, section: str
) -> None:
    with pytest.raises(Unauthenticated, match="unknown"):
        await ConfigFile(tmp_path, section).callers.identify(
            Credentials("wrong", peer_dns=[b"search"])
        )


@pytest.mark.parametrize(
    ("first", "ignored"), (("peer_uri", "peer_dns"), ("peer_dns", "x509_common_name"))
)
async def test_only_the_first_kind_of_name_in_a_certificate_counts(
    tmp_path: Path, first: str, ignored: str
) -> None:
    credentials = Credentials("", **{first: [b"other"], ignored: [b"search"]})
    with pytest.raises(Unauthenticated, match="is for other,"):
        await ConfigFile(tmp_path, CERTIFICATE).callers.identify(credentials)


async def test_only_a_members_token_admits_a_node_and_only_to_the_status(
    node: Node, tmp_path: Path
) -> None:
    callers = ConfigFile(tmp_path, "").callers
    members: Any = SimpleNamespace(member_with={sha256(b"of-n2").digest(): "n2"}.get)
    callers.members = members
    member = await callers.guarded(node, Credentials("of-n2"))
    assert await member.status(cluster_pb2.StatusRequest(), 5)
    assert member.rights.is_empty
    with pytest.raises(Unauthenticated):
        await callers.guarded(node, Credentials("of-a-stranger"))
