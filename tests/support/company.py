"""Certificates as a company issues them: from intermediate authorities below one root."""

from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from namestore.certificates import AUTHORITY_KEY_FILE
from namestore.server.config import TlsConfig
from tests.support.certificates import Authority


class Company:
    """A root with two intermediate authorities. None of the three has the extension keyUsage.

    Attributes:
        root: The root's certificate.
        ours, sibling: The intermediate authorities. Their files do not contain the root.
    """

    def __init__(self, directory: Path) -> None:
        self._root = Authority(directory / "root")
        self._certify(self._root)
        self.root = self._root.certificate
        self.ours = _Intermediate(directory / "ours", self.root)
        self.sibling = _Intermediate(directory / "sibling", self.root)
        self._certify(self.ours)
        self._certify(self.sibling)

    def _certify(self, authority: Authority) -> None:
        """Replaces an authority's certificate by one that the root has signed."""
        old = x509.load_pem_x509_certificate(authority.certificate.read_bytes())
        root = x509.load_pem_x509_certificate(self._root.certificate.read_bytes())
        key = load_pem_private_key((self._root.directory / AUTHORITY_KEY_FILE).read_bytes(), None)
        new = (
            x509.CertificateBuilder()
            .subject_name(old.subject)
            .issuer_name(root.subject)
            .public_key(old.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(old.not_valid_before_utc)
            .not_valid_after(old.not_valid_after_utc)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .sign(key, SHA256())
        )
        authority.certificate.write_bytes(new.public_bytes(Encoding.PEM))


class _Intermediate(Authority):
    def __init__(self, directory: Path, root: Path) -> None:
        super().__init__(directory)
        self._root = root

    def issue(self, node_id: str, cluster_name: str = "test") -> TlsConfig:
        """The certificate's file has the whole chain, so that the peer also sees the root."""
        files = super().issue(node_id, cluster_name)
        with files.certificate.open("ab") as chain:
            chain.write(self.certificate.read_bytes() + self._root.read_bytes())
        return files
