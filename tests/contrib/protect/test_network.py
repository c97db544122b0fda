"""Others on the network can neither read what a database and its agents say, nor take part."""

import json
import shutil
import signal
import socket
import ssl
import struct
import threading
from base64 import b64encode
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from namestore import NameStore
from namestore.contrib.protect.network import ALLOW_VARIABLE
from namestore.localcluster._process import HOST
from tests.support.certificates import Authority
from tests.support.eventually import eventually
from tests.support.postgres import USER, Postgres
from tests.support.protected import (
    UNAVAILABLE,
    Agent,
    Site,
    assert_agree,
    new_table,
    refusal,
    run_cli,
)

pytestmark = [pytest.mark.slow, pytest.mark.full]

NewSite = Callable[..., Site]

# The resolver reads this as 127.0.0.1, but namestore resolves no name to see whether it is
# loopback. So it stands for another machine, and no test opens a port to the network.
FAR = "127.1"


@pytest.fixture(autouse=True)
def _no_permission(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(ALLOW_VARIABLE, raising=False)


def with_far_agents(site: Site) -> Site:
    for agent in site.agents:
        agent.address = f"{FAR}:{agent.port}"
    return site


def pem(authority: Authority, name: str) -> Path:
    files, path = authority.issue(name), authority.directory / f"{name}.both"
    path.write_text(files.certificate.read_text() + files.key.read_text())
    return path


def stop(agent: Agent) -> None:
    """Stops an agent as a supervisor does, so that it finishes its calls and frees its port."""
    agent.send(signal.SIGTERM)
    assert agent.process is not None
    agent.process.wait(120)


def readiness(agent: Agent, words: str) -> int:
    """Waits until /readyz has these words, and returns its status."""
    eventually(lambda: words in agent.get("/readyz")[1], f"/readyz says {words!r}", 120)
    return agent.get("/readyz")[0]


# -- what stands between the two sides -------------------------------------------------------------


@contextmanager
def listening(serve: Callable[[socket.socket], None], port: int = 0) -> Iterator[int]:
    """Runs `serve` in a thread for each connection. Yields the port."""

    def serve_one(connection: socket.socket) -> None:
        with suppress(OSError), connection:
            serve(connection)

    def accept() -> None:
        with suppress(OSError):
            while True:
                threading.Thread(target=serve_one, args=[listener.accept()[0]], daemon=True).start()

    with socket.create_server((HOST, port)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def recording_relay(port: int, seen: bytearray, near: socket.socket) -> None:
    """Passes all bytes on unchanged, and appends them to `seen`."""

    def copy(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                seen.extend(data)
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)

    with socket.create_connection((HOST, port)) as far:
        threading.Thread(target=copy, args=(far, near), daemon=True).start()
        copy(near, far)


def accept_tls(certificate: Path, near: socket.socket) -> ssl.SSLSocket:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    near.recv(8)
    near.sendall(b"S")
    return context.wrap_socket(near, server_side=True)


def decrypting_relay(certificate: Path, port: int, near: socket.socket) -> None:
    """Ends TLS with its own certificate, and passes all messages on."""
    onwards = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    onwards.check_hostname, onwards.verify_mode = False, ssl.CERT_NONE
    with accept_tls(certificate, near) as caller, socket.create_connection((HOST, port)) as far:
        far.sendall(struct.pack("!II", 8, 80877103))
        far.recv(1)
        with onwards.wrap_socket(far) as callee:
            while (asked := caller.recv(10_000)) and callee.send(asked):  # they take turns
                caller.sendall(callee.recv(10_000))


def message(kind: bytes, body: bytes) -> bytes:
    return kind + (len(body) + 4).to_bytes(4) + body


def log_in_step(number: int, body: bytes = b"") -> bytes:
    return message(b"R", number.to_bytes(4) + body)


def impostor(certificate: Path, trick: str, seen: bytearray, near: socket.socket) -> None:
    """Lacks the secret, and grants every name. Appends all that it can read to `seen`."""
    caller = near
    if trick == "no TLS":
        near.recv(8)
        near.sendall(b"N")
    else:
        caller = accept_tls(certificate, near)

    def exchange(data: bytes) -> bytes:
        caller.sendall(data)
        seen.extend(answer := caller.recv(10_000))
        return answer

    with caller:
        seen.extend(caller.recv(10_000))
        if trick == "asks for the password":
            exchange(log_in_step(3))
        if trick.endswith("proof"):
            nonce = exchange(log_in_step(10, b"SCRAM-SHA-256-PLUS\0\0")).rpartition(b"r=")[2]
            exchange(log_in_step(11, b"r=%bx,s=%b,i=1" % (nonce, b64encode(bytes(16)))))
        if trick == "wrong proof":
            caller.sendall(log_in_step(12, b"v=" + b64encode(bytes(32))))
        exchange(log_in_step(0) + message(b"Z", b"I"))
        granted = json.dumps({"again": [], "probe": []}).encode()
        exchange(
            message(b"T", b"\0\1answer\0" + struct.pack("!IhIhih", 0, 0, 25, -1, -1, 0))
            + message(b"D", struct.pack("!hI", 1, len(granted)) + granted)
            + message(b"C", b"SELECT 1\0")
            + message(b"Z", b"I")
        )


# -- from the database to an agent -----------------------------------------------------------------


@pytest.mark.parametrize(
    ("listen", "route", "is_readable"),
    ((FAR, FAR, False), (FAR, HOST, False), (HOST, FAR, False), (HOST, HOST, True)),
)
def test_without_options_only_loopback_has_clear_text(
    names: NameStore, new_site: NewSite, listen: str, route: str, is_readable: bool
) -> None:
    site, seen = new_site(), bytearray()
    site.start_agents("--listen", f"{listen}:{site.agents[0].port}")
    with listening(partial(recording_relay, site.agents[0].port, seen)) as port:
        t = new_table(site, options=("--agent", f"{route}:{port}"))
        site.run(f"INSERT INTO {t} VALUES (1, 'ann@example.org')")
    assert_agree(names, t, site)
    assert (b"ann@example.org" in seen) == is_readable


@pytest.mark.usefixtures("impatient")
def test_a_relay_can_neither_read_nor_answer(
    names: NameStore, new_site: NewSite, authority: Authority
) -> None:
    site, certificate = with_far_agents(new_site()), pem(authority, "relay")
    (agent,) = site.agents
    site.start_agents()
    t = new_table(site)
    insert = f"INSERT INTO {t} VALUES (1, 'ann@example.org')"
    with listening(partial(decrypting_relay, certificate, agent.port)) as port:
        ran = site.try_protect(f"{t}.name", "--agent", f"{FAR}:{port}")
    assert (ran.code, "another certificate" in ran.text) == (2, True)

    with site.root.transaction():
        site.root.execute("SET LOCAL search_path = namestore_protect")
        ((password,),) = site.root.execute("SELECT password()")
    stop(agent)
    for trick, why in (
        ("no TLS", "SSL"),
        ("no log-in", "authenticat"),
        ("asks for the password", "authenticat"),
        ("no proof", "authenticat"),
        ("wrong proof", "signature"),
    ):
        seen = bytearray()
        with listening(partial(impostor, certificate, trick, seen), agent.port):
            refused = refusal(site.app, insert)
            assert site.try_protect(f"{t}.name").code == 2, "it does not fall back to clear text"
        assert (refused.sqlstate, why in str(refused.message_detail)) == (UNAVAILABLE, True), trick
        assert (b"ann@example.org" in seen, password.encode() in seen) == (False, False)

    site.start_agents()  # with another certificate
    site.run(insert)
    assert_agree(names, t, site)


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("has_certificate", (False, True))
def test_an_agent_refuses_clear_text_beyond_loopback_or_with_a_given_certificate(
    names: NameStore, new_site: NewSite, authority: Authority, has_certificate: bool
) -> None:
    site = new_site()
    if has_certificate:
        site.start_agents("--listen-cert", pem(authority, "agent"))
    else:
        with_far_agents(site).start_agents()
    t = new_table(site, options=("--agent-tls",))
    ran = site.try_protect(f"{t}.name", "--no-agent-tls")
    assert (ran.code, ALLOW_VARIABLE in ran.text) == (2, True)
    site.run(f"INSERT INTO {t} VALUES (1, 'ann')")
    assert_agree(names, t, site)


def site_in_clear_text(site: Site, monkeypatch: pytest.MonkeyPatch) -> str:
    """Starts agents that may use clear text beyond loopback, and returns a protected table."""
    with monkeypatch.context() as patch:
        patch.setenv(ALLOW_VARIABLE, "true")
        with_far_agents(site).start_agents()
    return new_table(site, options=("--no-agent-tls",))


def test_a_site_switches_to_tls_without_a_failed_call(
    names: NameStore, new_site: NewSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    site, is_done = new_site(agents=2), threading.Event()
    t, writer = site_in_clear_text(site, monkeypatch), site.connect()

    def sign_up() -> None:
        while not is_done.wait(0.02):
            writer.execute(f"INSERT INTO {t} (name) VALUES (gen_random_uuid())")

    with ThreadPoolExecutor() as pool:
        signing_up = pool.submit(sign_up)
        try:
            assert site.protect(f"{t}.name").count("in clear text") == 2
            assert site.protect(f"{t}.name", "--agent-tls").count("with TLS") == 2
            assert site.protect(f"{t}.name").count("with TLS") == 2
            for agent in site.agents:  # now without the permission
                stop(agent)
                agent.start(site.url)
        finally:
            is_done.set()
    signing_up.result()
    assert_agree(names, t, site)


def test_an_agent_that_would_refuse_every_call_is_not_ready(
    names: NameStore, new_site: NewSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = new_site()
    t, (agent,) = site_in_clear_text(site, monkeypatch), site.agents
    stop(agent)
    agent.launch(site.url)
    assert readiness(agent, ALLOW_VARIABLE) == 503
    assert site.fails(f"INSERT INTO {t} VALUES (1, 'ann')") == UNAVAILABLE
    site.protect(f"{t}.name")
    assert readiness(agent, "ok\n") == 200
    site.run(f"INSERT INTO {t} VALUES (1, 'ann')")
    assert_agree(names, t, site)


def test_a_mistyped_permission_is_refused(endpoint: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(ALLOW_VARIABLE, "no")
    ran = run_cli("--endpoints", endpoint, "agent", "postgresql:///eu", "--listen", f"{HOST}:0")
    assert (ran.code, "must be true or false" in ran.text) == (2, True)


# -- from agents and commands to the database ------------------------------------------------------


def test_a_database_without_tls_on_another_machine_needs_the_permission(
    names: NameStore, new_site: NewSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    site = new_site()
    site.url, (agent,) = site.url.replace(HOST, FAR), site.agents
    agent.launch(site.url)
    eventually(lambda: ALLOW_VARIABLE in agent.get("/healthz")[1], "the agent refuses", 120)
    assert agent.get("/readyz")[0] == 503
    for ran in (site.try_protect("users.name"), site.unprotect("users.name")):
        assert (ran.code, ALLOW_VARIABLE in ran.text) == (3, True)
    stop(agent)
    monkeypatch.setenv(ALLOW_VARIABLE, "true")
    site.start_agents()
    t = new_table(site)
    site.run(f"INSERT INTO {t} VALUES (1, 'ann')")
    assert_agree(names, t, site)


def test_a_database_with_tls_proves_itself_without_an_option(
    names: NameStore, new_site: NewSite, authority: Authority
) -> None:
    with Postgres(start=False) as server:
        files, data = authority.issue("db"), server.directory / "data"
        for source, name in ((files.certificate, "server.crt"), (files.key, "server.key")):
            shutil.copy(source, data / name)
            if USER is not None:
                shutil.chown(data / name, USER)
        with (data / "postgresql.conf").open("a") as settings:
            settings.write("ssl = on\n")
        server.start()
        site, seen = new_site(server), bytearray()
        direct, url = f"{HOST}:{server.port}", site.url
        with listening(partial(recording_relay, server.port, seen)) as port:
            site.url = url.replace(direct, f"{FAR}:{port}")
            site.start_agents()
            t = new_table(site)
            site.run(f"INSERT INTO {t} VALUES (1, 'ann@example.org')")
            site.protect(f"{t}.name")
            assert_agree(names, t, site)
            site.agents[0].kill()
        ((secret,),) = site.root.execute("SELECT secret FROM namestore_protect.hidden")
        assert (b"ann@example.org" in seen, secret.encode() in seen) == (False, False)

        with listening(partial(impostor, pem(authority, "relay"), "no log-in", seen)) as port:
            site.url = url.replace(direct, f"{FAR}:{port}")
            assert "must prove itself" in site.try_protect(f"{t}.name").text
