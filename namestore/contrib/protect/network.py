"""Keeps names and the database's secret from others on the network.

Two kinds of connection carry them:

- The database calls an agent. The agent has a certificate, which it usually creates when it starts.
  No authority signs it. Instead, both sides prove with SCRAM that they know the database's secret,
  and *channel binding* ties those proofs to the certificate that the database has seen. A relay
  has neither the certificate's key nor the secret, so it can neither read nor answer.
- Agents and commands connect to the database, and read the rows and that secret. Unless the URL
  verifies the database's certificate, these connections require channel binding, too.

Clear text is allowed on loopback, and where the operator has set `ALLOW_VARIABLE`.
"""

import datetime as dt
import hashlib
import os
import re
import ssl
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import psycopg

from namestore.api.addresses import is_local_or_verified, is_loopback, split_address
from namestore.errors import ConfigError, NotInstalled

ALLOW_VARIABLE = "NAMESTORE_ALLOW_INSECURE_NETWORK"
# How an agent begins its refusal of a call in clear text. `protect` recognises these words.
REQUIRES_TLS = "the agent requires TLS"
_IF_PRIVATE = f"{ALLOW_VARIABLE}=true if the network itself is private"
CLEAR_TEXT_REFUSAL = (
    f"{REQUIRES_TLS}; repeat namestore-cli protect with --agent-tls, or start the agent with "
    f"{_IF_PRIVATE}"
)

_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)


def is_private() -> bool:
    """Returns True if the operator allows clear text. Raises `ConfigError` for a wrong value."""
    value = os.environ.get(ALLOW_VARIABLE, "")
    if value.lower() not in ("true", "1", "false", "0", ""):
        raise ConfigError(f"{ALLOW_VARIABLE} must be true or false, not {value!r}")
    return value.lower() in ("true", "1")


# -- from the database to an agent ----------------------------------------------------------------


class Tls(NamedTuple):
    """How an agent uses TLS. It always offers it.

    Attributes:
        hashes: What a caller that sees the agent's certificate can bind its proof to (RFC 5929,
            4.1). It uses the algorithm of the certificate's signature.
        is_required: The agent refuses calls in clear text.
    """

    context: ssl.SSLContext
    hashes: tuple[bytes, ...]
    is_required: bool

    @classmethod
    def for_agent(cls, listen: str, path: Path | None) -> Tls:
        """Returns the TLS of an agent that listens at the address `listen`.

        `path` is a PEM file with a certificate and its key. It makes TLS required even on loopback.
        Without it, this creates a certificate.

        Raises:
            ConfigError: The address or `ALLOW_VARIABLE` is invalid, or the certificate cannot be
                loaded or created.
        """
        wants_tls = path is not None or not is_loopback(split_address(listen)[0])
        is_required = not is_private() and wants_tls
        if path is not None:
            return cls._load(path, is_required=is_required)
        try:
            # Python loads a key only from a file. Only this user can read it, and it ends here.
            with tempfile.NamedTemporaryFile(buffering=0) as file:
                file.write(_new_key_and_certificate())
                return cls._load(Path(file.name), is_required=is_required)
        except OSError as error:
            raise ConfigError(
                f"the agent cannot create its certificate: {error.strerror}; set TMPDIR to a "
                "writable directory, or give --listen-cert"
            ) from None

    @classmethod
    def _load(cls, path: Path, *, is_required: bool) -> Tls:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.num_tickets = 0  # libpq never resumes a session
        try:
            context.load_cert_chain(path, password="")  # without "", OpenSSL would prompt for one
            chain = _CERTIFICATE.findall(path.read_text("latin-1"))
            own_certificate = ssl.PEM_cert_to_DER_cert(chain[0])
        except (OSError, IndexError) as error:
            raise ConfigError(
                f"{path} cannot be used: {error}; give a PEM file with a certificate and its key, "
                "without a password"
            ) from None
        # At the log-in, the caller sends a hash of the certificate that it has seen. The algorithm
        # depends on how the certificate is signed, so compute the hash with each usual one.
        algorithms = (hashlib.sha256, hashlib.sha384, hashlib.sha512)
        hashes = tuple(each(own_certificate).digest() for each in algorithms)
        return cls(context, hashes, is_required)


def _new_key_and_certificate() -> bytes:
    """Returns a new private key and its self-signed certificate, as PEM."""
    try:
        from cryptography import x509
        from cryptography.hazmat.primitives import hashes, serialization
        from cryptography.hazmat.primitives.asymmetric import ec
    except ImportError:
        raise NotInstalled(
            "the agent needs the package cryptography to create its certificate; run: "
            "pip install 'namestore[postgres]'",
            missing="cryptography",
        ) from None
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "namestore agent")])
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=x509.random_serial_number(),
        not_valid_before=dt.datetime.now(dt.UTC),
        # RFC 5280, 4.1.2.5: no expiry. The key lasts only as long as the process.
        not_valid_after=dt.datetime(9999, 12, 31, 23, 59, 59, tzinfo=dt.UTC),
    ).sign(key, hashes.SHA256())
    pem, form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8
    key_pem = key.private_bytes(pem, form, serialization.NoEncryption())
    return key_pem + certificate.public_bytes(pem)


# -- from agents and commands to the database -----------------------------------------------------


def verifying_database(parameters: dict[str, Any]) -> dict[str, Any]:
    """Returns the parameters of a URL, changed so that no relay can pose as the database."""
    if is_private() or is_local_or_verified(parameters, os.environ):
        return parameters
    return parameters | {"channel_binding": "require"}


@contextmanager
def advice_on_verifying() -> Iterator[None]:
    """Adds the remedies to the error of a database that cannot prove itself by channel binding."""
    try:
        yield
    except psycopg.OperationalError as error:
        if "channel binding" not in str(error):
            raise
        raise psycopg.OperationalError(
            f"{error}; a database on another machine must prove itself. Give it TLS and "
            "scram-sha-256 passwords, add ?sslmode=verify-full&sslrootcert=FILE to the URL, or set "
            f"{_IF_PRIVATE}"
        ) from None
