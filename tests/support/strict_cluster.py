"""The strictest cluster that the guides build, on which every procedure must work.

It comes from `cluster init`, so it has TLS and tokens. Its callers also need certificates. Its
backup is signed, and lies at the top of a volume, beside a `lost+found` that nodes cannot read.
"""

import os
import secrets
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from namestore._cluster_files import toml_section
from namestore.certificates import issue_certificate, make_authority
from namestore.cli.main import cli
from namestore.client.credentials import Credentials
from namestore.localcluster import LocalCluster
from namestore.localcluster._files import Settings
from namestore.localcluster._process import HOST, SERVER_COMMAND
from tests.support.cluster import logs_of_failures
from tests.support.guides import commands_in, section_of
from tests.support.programs import run_program


def without_rights_of_root() -> tuple[str, ...]:
    """Returns the words before a command that keep it from reading every folder, as root can."""
    if os.geteuid() != 0:
        return ()
    if not shutil.which("setpriv"):
        pytest.skip("as root, this test needs setpriv")
    return "setpriv", "--bounding-set=-dac_override,-dac_read_search", "--inh-caps=-all"


@contextmanager
def made_strict(prod: Path) -> Iterator[None]:
    """Follows "Identify callers by certificates" and "Switch the backup on" in a folder of nodes.

    It creates two folders beside `prod`: `backups`, and `callers` with their certificate `me.pem`.
    """
    callers, backups = prod.with_name("callers"), prod.with_name("backups")
    shutil.copy(make_authority(callers), prod / "operator/callers.pem")
    command, *_ = commands_in(section_of("tls-and-tokens.md", "Identify callers by certificates"))
    run_program("sh", "-ec", command, cwd=prod).check_returncode()
    own = issue_certificate(callers, "callers", "me")
    for caller in ("operator", "application", "staff"):
        with (prod / caller / "environment").open("a") as variables:
            variables.write(f"NAMESTORE_CERT={own.certificate}\nNAMESTORE_KEY={own.key}\n")

    key = secrets.token_hex(32)
    for file in prod.glob("*/cluster.toml"):
        (file.parent / "backup.key").write_text(key)
        text = file.read_text().replace("[callers]\n", '[callers]\nauthority = "tls/clients.pem"\n')
        backup = toml_section("[backup]", {"to": backups.as_uri(), "key_file": "backup.key"})
        file.write_text(text + backup)

    backups.mkdir()
    (backups / "lost+found").mkdir(mode=0)
    try:
        yield
    finally:
        (backups / "lost+found").rmdir()


class StrictCluster(LocalCluster):
    """Three such nodes as a local cluster. They get no credentials from their environment.

    Args:
        path: A local cluster. Its folder `prod` is from `cluster init`.
        authority: The authority of the certificate that callers see.
        command: Runs a node.

    Attributes:
        command: As given.
        backups: The folder with the backup.
    """

    def __init__(self, path: Path, authority: Path, command: tuple[str, ...]) -> None:
        super().__init__(path, command=command)
        self.command, self.backups, self._authority = command, path / "backups", authority

    @property
    def credentials(self) -> Credentials:
        """The credentials of the operator."""
        callers, token_file = self.path / "callers", self.path / "prod/operator/operator.token"
        return Credentials(self._authority, callers / "me.pem", callers / "me.key", token_file)

    @property
    def cli(self) -> tuple[object, ...]:
        """The operator's namestore-cli, for all nodes."""
        own = self.credentials
        return (
            *(*without_rights_of_root(), sys.executable, "-m", "namestore", "cli"),
            *("--config", self.config_path, "--token-file", own.token_file),
            *("--ca", own.ca, "--cert", own.cert, "--key", own.key),
        )


@contextmanager
def strict_cluster_in(
    path: Path, settings: Settings, *, separate_certificate: bool
) -> Iterator[StrictCluster]:
    """Provides a cluster whose nodes do not run yet. If the block fails, prints their logs.

    With `separate_certificate`, callers see a certificate from another authority than the nodes'.
    """
    command = (*without_rights_of_root(), *SERVER_COMMAND)
    nodes, prod = LocalCluster.create(path, base_port=0).config.nodes, path / "prod"
    hosts = [f"{node.id}.example.org" for node in nodes]
    created = CliRunner().invoke(cli, ["cluster", "init", str(prod), *hosts, "--dns-name", HOST])
    assert created.exit_code == 0, created.output

    authority = prod / "operator/authority.pem"
    if separate_certificate:
        authority = make_authority(path / "company")
        command = ("env", f"NAMESTORE_CA={authority}", *command)
        for node in nodes:
            _show_separate_certificate(prod / node.id, authority.parent)

    # A local cluster has all configurations in one folder, and its nodes on ports of one address.
    local = {}
    for node, host in zip(nodes, hosts, strict=True):
        local |= {f"{host}:7101": node.grpc, f"{host}:7201": node.raft, f"{host}:7301": node.http}
    with made_strict(prod):
        for node in nodes:
            files = {'"tls/': f'"prod/{node.id}/tls/', '"backup.': f'"prod/{node.id}/backup.'}
            text = (prod / node.id / "cluster.toml").read_text()
            for old, new in (local | files | {'"data/': '"'}).items():
                text = text.replace(old, new)
            for table, values in settings.items():
                text += toml_section(f"[{table}]", values)
            (path / f"{node.id}.toml").write_text(text)
        shutil.copy(path / "n1.toml", path / "cluster.toml")
        with StrictCluster(path, authority, command) as cluster, logs_of_failures(cluster):
            yield cluster


def _show_separate_certificate(folder: Path, authority: Path) -> None:
    public = folder / "tls/public.pem"
    issue_certificate(authority, "company", folder.name, [HOST], certificate_path=public)
    before, heading, after = (folder / "cluster.toml").read_text().partition("[callers]\n")
    after = after.replace("tls/node.", "tls/public.")
    (folder / "cluster.toml").write_text(before + heading + after)
