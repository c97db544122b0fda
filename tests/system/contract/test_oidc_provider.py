"""Tokens of a real identity provider, npm's `oidc-provider`."""

import hmac
import json
import shutil
import subprocess
from base64 import urlsafe_b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from urllib.error import URLError
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from namestore import NameStore, errors
from namestore.localcluster._process import free_ports
from namestore.server.config import CallersConfig, IssuerConfig
from tests.support.certificates import Authority
from tests.support.eventually import eventually
from tests.support.served_node import served_node

pytest.importorskip("joserfc")

from joserfc.jwk import KeySet, RSAKey

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(
        not (shutil.which("node") and shutil.which("npm")), reason="needs Node.js and npm"
    ),
]
AUDIENCE = "https://names.example.org"


class Provider:
    """The provider's program and files. Its address stays the same when it restarts."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._port = free_ports(1)[0]
        self.issuer = f"http://127.0.0.1:{self._port}"
        source = Path(__file__).with_name("oidc_provider")
        shutil.copytree(source, directory, ignore=shutil.ignore_patterns("node_modules"))
        install = ["npm", "install", "--no-audit", "--no-fund"]
        subprocess.run(install, cwd=directory, check=True, timeout=200, capture_output=True)

    @contextmanager
    def running(self, *keys: RSAKey, fast_by_s: int = 0) -> Iterator[None]:
        """Runs the provider. It signs with the first key."""
        path = self._directory / "keys.json"
        path.write_text(json.dumps(KeySet(list(keys)).as_dict(private=True)))
        command = ["node", "server.js", str(self._port), str(path), str(fast_by_s)]
        with subprocess.Popen(command, cwd=self._directory, stderr=subprocess.DEVNULL) as process:
            try:
                eventually(self._answers, "the provider answers")
                yield
            finally:
                process.kill()

    def _answers(self) -> bool:
        try:
            with urlopen(f"{self.issuer}/.well-known/openid-configuration"):  # noqa: S310  # http
                return True
        except URLError:
            return False

    def token(self, audience: str = AUDIENCE) -> str:
        """Returns a new access token."""
        form = {
            "client_id": "sign-up",
            "client_secret": "secret",
            "grant_type": "client_credentials",
            "resource": audience,
            "scope": "register:user:",
        }
        with urlopen(f"{self.issuer}/token", urlencode(form).encode()) as answer:  # noqa: S310  # http
            return str(json.load(answer)["access_token"])


@pytest.mark.full
def test_only_valid_tokens_of_a_provider_give_rights(authority: Authority, tmp_path: Path) -> None:
    first, second = (RSAKey.generate_key(2048, {"kid": kid, "use": "sig"}) for kid in "ab")
    provider = Provider(tmp_path / "provider")
    files = authority.issue("server")
    issuer = IssuerConfig(provider.issuer, (AUDIENCE,), permissions_claims=("scope",))
    callers = CallersConfig(files.certificate, files.key, issuers=(issuer,))
    with served_node(tmp_path / "node", callers) as node:

        def register(token: str, name: str = "user:alice") -> None:
            with NameStore(node.endpoint, tls=authority.certificate, token=token) as names:
                names.register(name, "me", timeout=10)

        def refused(token: str, why: str) -> None:
            with pytest.raises(errors.Unauthenticated, match=why):
                register(token)

        with provider.running(first):
            old = provider.token()
            register(old)
            with pytest.raises(errors.PermissionDenied):
                register(old, "post:hello")
            refused(provider.token("https://other.example.org"), "aud")
            for forged in _forgeries(old, first):
                refused(forged, "not valid")
        register(old)
        with provider.running(second, first):
            register(provider.token())
            register(old)
        for fast_by_s in (-30, 30):
            with provider.running(second, fast_by_s=fast_by_s):
                register(provider.token())
        with provider.running(second, fast_by_s=-700):
            refused(provider.token(), "expired")


def _forgeries(token: str, key: RSAKey) -> Iterator[str]:
    """Yields tokens with the claims of a valid one: unsigned, and signed with the public key."""
    _, claims, signature = token.split(".")
    unsigned = _encoded(b'{"alg":"none","kid":"a"}')
    yield f"{unsigned}.{claims}."
    yield f"{unsigned}.{claims}.{signature}"
    signed = _encoded(b'{"alg":"HS256","kid":"a"}') + "." + claims
    public = key.as_pem(private=False)
    yield f"{signed}.{_encoded(hmac.digest(public, signed.encode(), sha256))}"


def _encoded(part: bytes) -> str:
    return urlsafe_b64encode(part).decode().rstrip("=")
