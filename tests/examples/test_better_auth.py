"""With the example's adapter, better-auth gives no name twice across two regions."""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import shutil
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from subprocess import PIPE
from typing import Any

import httpx
import pytest
from bson import ObjectId

from namestore import PRESETS, NameStore
from namestore.localcluster.process import free_ports
from tests.support.eventually import eventually
from tests.support.javascript import npm_project
from tests.support.programs import run_program
from tests.support.served_node import served_node

ROOT = Path(__file__).resolve().parents[2]
GUIDE = ROOT / "docs" / "guides" / "better-auth.md"
PASSWORD = "correct horse"

pytestmark = [pytest.mark.full, pytest.mark.slow]

# Loaded before the server. Some usernames kill it, or make the registry seem to be down. It also
# runs each module whose name it reads, which spares the start of another process.
FAULTS = """
import { createInterface } from "node:readline";
createInterface({ input: process.stdin }).on("line", async (module) => {
  const error = await import(module).then(() => null, (error) => error.stack);
  console.log(`ran ${JSON.stringify(error)}`);
});

const realFetch = globalThis.fetch;
let doomed = false;
globalThis.fetch = async (url, init) => {
  if (init.body?.match(/user:outage|"oldName":"user:leaving"/)) {
    return Response.json({ reason: "NO_QUORUM", retry: "safe", detail: "down" }, { status: 503 });
  }
  if (doomed && String(url).includes(":settle")) process.kill(process.pid, "SIGKILL");
  const response = await realFetch(url, init);
  if (!String(url).includes("/claims/")) return response; // a sweep sends these names, too
  if (init.body?.includes("user:claimed")) process.kill(process.pid, "SIGKILL");
  doomed ||= init.body?.includes("user:written");
  return response;
};
"""


class Site:
    """The example in the regions "eu" and "us", each with its own database."""

    def __init__(self, project: Path, names: NameStore, mongodb: Any, http: str) -> None:
        self.names, self._project, self._mongodb, self._http = names, project, mongodb, http
        self.ports = dict(zip(("eu", "us"), free_ports(2), strict=True))
        self.servers: dict[str, subprocess.Popen[str]] = {}

    def _options(self, region: str) -> dict[str, Any]:
        settings = {
            "REGION": region,
            "PORT": str(self.ports[region]),
            "MONGODB_URL": self._mongodb.url,
            "NAMESTORE_URLS": self._http,
            "BETTER_AUTH_SECRET": secrets.token_hex(32),
        }
        return {"cwd": self._project, "env": os.environ | settings}

    def start(self, region: str) -> None:
        def answers() -> bool:
            with suppress(httpx.TransportError), self.browser(region) as browser:
                return browser.get("ok").is_success
            return False

        command = ["node", "--import", "./faults.js", "server.js"]
        self.servers[region] = subprocess.Popen(
            command, stdin=PIPE, stdout=PIPE, text=True, **self._options(region)
        )
        eventually(answers, "the server answers", timeout=60)

    def close(self) -> None:
        for server in self.servers.values():
            server.kill()
            server.communicate()

    def run(self, region: str, code: str) -> None:
        """Runs JavaScript with the region's `auth` and `users`, in its server."""
        program = f"""import assert from "node:assert/strict";
            import {{ betterAuth }} from "better-auth";
            import {{ auth, users }} from "./auth.js";
            {code}"""
        module, server = self._project / f"{secrets.token_hex(4)}.js", self.servers[region]
        module.write_text(program)
        print(module, file=server.stdin, flush=True)
        error = json.loads(next(line[4:] for line in server.stdout if line.startswith("ran ")))
        assert error is None, error

    def browser(self, region: str) -> httpx.Client:
        origin = f"http://127.0.0.1:{self.ports[region]}"
        url = f"{origin}/api/auth/"
        return httpx.Client(base_url=url, headers={"Origin": origin}, timeout=60)

    def sign_up(self, region: str, username: str, mailbox: str = "") -> httpx.Response:
        with self.browser(region) as browser:
            return sign_up(browser, username, mailbox)

    def users(self, region: str) -> Any:
        return self._mongodb.client[f"auth_{region}"].user

    def check(self) -> None:
        """The registry has the names of the users, each once, and no others."""
        eventually(lambda: not self.names.claims.list(), "all sign-ups are settled")
        stored = [
            (f"{namespace}:{user[field]}", f"oid:{user['_id']}", False)
            for region in self.ports
            for user in self.users(region).find()
            for field, namespace in (("username", "user"), ("email", "email"))
            if field in user
        ]
        held = [(each.name, each.owner, each.pending) for each in self.names.list()]
        assert sorted(stored) == sorted(held)


def sign_up(browser: httpx.Client, username: str, mailbox: str = "") -> httpx.Response:
    user = {"name": "", "username": username, "email": f"{mailbox or username}@example.org"}
    return browser.post("sign-up/email", json=user | {"password": PASSWORD})


@pytest.fixture(scope="module")
def _site(tmp_path_factory: pytest.TempPathFactory, mongodb: Any) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("better-auth")
    installed = shutil.ignore_patterns("node_modules", "package-lock.json")
    shutil.copytree(ROOT / "examples" / "better-auth", directory / "project", ignore=installed)
    # The option spares npm from resolving the many optional peers of better-auth.
    project = npm_project(directory / "project", "--legacy-peer-deps")
    (project / "faults.js").write_text(FAULTS)
    with served_node(directory / "node") as node, NameStore(node.endpoint, timeout=60) as names:
        names.put_namespace("user", PRESETS["username"])
        names.put_namespace("email", PRESETS["email"])
        with closing(Site(project, names, mongodb, node.http)) as site:
            site.start("eu")
            site.start("us")
            yield site


@pytest.fixture
def site(_site: Site) -> Iterator[Site]:
    yield _site
    _site.check()


def test_the_guide_shows_what_happens(site: Site) -> None:
    text = GUIDE.read_text().replace(":8001", f":{site.ports['eu']}")
    shown = re.findall(r"(?m)^\$ (curl .*)\n(.*)", text.replace(":8002", f":{site.ports['us']}"))
    assert len(shown) == 2
    for command, output in shown:
        assert run_program(*shlex.split(command)).stdout == output


def test_a_refused_sign_up_leaves_nothing_behind(site: Site) -> None:
    assert site.sign_up("eu", "alice").is_success
    before = site.users("us").count_documents({})
    refused = [site.sign_up("us", "Alice", "other"), site.sign_up("us", "other", "alice")]
    assert [(each.status_code, each.json()["field"]) for each in refused] == [
        (400, "username"),
        (403, "email"),
    ]
    assert site.sign_up("us", "outage").status_code == 503
    assert site.users("us").count_documents({}) == before
    assert site.sign_up("us", "other").json()["user"]["username"] == "other"


def test_names_follow_their_user(site: Site) -> None:
    assert site.sign_up("us", "carol").is_success
    with site.browser("eu") as browser:
        assert sign_up(browser, "Bob").is_success
        log_in = {"username": "bob", "password": PASSWORD}
        assert browser.post("sign-in/username", json=log_in).is_success
        assert browser.post("update-user", json={"username": "carol", "name": "C"}).is_error
        assert browser.post("change-email", json={"newEmail": "carol@example.org"}).is_error
        assert browser.get("get-session").json()["user"]["name"] == ""
        assert browser.post("update-user", json={"username": "Robert", "name": "R"}).is_success
        assert browser.post("change-email", json={"newEmail": "rob@example.org"}).is_success
        user = browser.get("get-session").json()["user"]
        assert (user["username"], user["email"], user["name"]) == ("robert", "rob@example.org", "R")
        assert site.names.lookup("email:rob@example.org").database == "eu-users"
        site.check()
        assert browser.post("delete-user", json={"password": PASSWORD}).is_success
    assert site.names.lookup("user:robert") is None
    assert not site.users("eu").database.account.find_one({"userId": ObjectId(user["id"])})
    assert site.sign_up("us", "robin", "rob").is_success


def test_a_user_who_cannot_be_deleted_now_can_still_sign_in(site: Site) -> None:
    with site.browser("eu") as browser:
        assert sign_up(browser, "leaving").is_success
        assert browser.post("delete-user", json={"password": PASSWORD}).status_code == 503
    with site.browser("eu") as browser:
        log_in = {"username": "leaving", "password": PASSWORD}
        assert browser.post("sign-in/username", json=log_in).is_success


def test_a_user_cannot_be_displayed_as_another(site: Site) -> None:
    with site.browser("eu") as browser:
        assert sign_up(browser, "mallory").is_success
        browser.post("update-user", json={"displayUsername": "alice", "name": "M"})
        assert "alice" not in browser.get("get-session").text
    site.run(
        "eu",
        """
        const { username } = await import("better-auth/plugins");
        const { $context } = betterAuth({ ...auth.options, plugins: [username()] });
        await assert.rejects($context, /imitate/)
        """,
    )


def test_of_concurrent_sign_ups_one_gets_each_name(site: Site) -> None:
    def attempt(number: int) -> int:
        region = ("eu", "us")[number % 2]
        return site.sign_up(region, f"race{'abc'[number % 3]}", f"racer{number}").status_code

    with ThreadPoolExecutor(12) as browsers:
        assert Counter(browsers.map(attempt, range(12))) == {200: 3, 400: 9}


@pytest.mark.parametrize(("username", "is_free"), (("claimed", True), ("written", False)))
def test_a_sweep_decides_the_sign_up_of_a_killed_server(
    site: Site, mongodb: Any, username: str, is_free: bool
) -> None:
    with suppress(httpx.TransportError):  # the answer may leave before the settle
        site.sign_up("eu", username)
    site.servers["eu"].communicate()
    assert site.servers["eu"].returncode == -signal.SIGKILL
    site.start("eu")
    assert site.names.lookup(f"user:{username}").pending
    assert not site.users("eu").find_one({"email": None})
    mongodb.abort_transactions()
    site.run("eu", "await users.sweep({ graceMs: 0 })")
    assert bool(site.names.check(f"user:{username}")) == is_free


def test_plugins_cannot_bypass_the_registry(site: Site) -> None:
    site.run(
        "eu",
        """
        const { adapter } = await auth.$context;
        const [model, where] = ["user", [{ field: "name", value: "plugin" }]];
        for (const username of ["Dave", "Dora", "Dirk"]) {
          const email = `${username.toLowerCase()}@example.org`;
          const data = { name: "plugin", username, email, emailVerified: true };
          assert.equal((await adapter.create({ model, data })).username, username.toLowerCase());
        }
        const names = { username: "erin" };
        await assert.rejects(adapter.updateMany({ model, where, update: names }), /bypass/);
        await assert.rejects(adapter.incrementOne({ model, where, set: names }), /bypass/);
        await assert.rejects(adapter.consumeOne({ model, where }), /bypass/);

        const { set } = users;
        users.set = async (...call) => { await set.apply(users, call); throw new Error("dies"); };
        const update = { email: "unverified@example.org", emailVerified: false };
        await assert.rejects(adapter.update({ model, where, update }), /dies/);
        users.set = set;
        const user = await adapter.findOne({ model, where });
        assert.deepEqual([user.email, user.emailVerified], [update.email, false]);

        await adapter.delete({ model, where });
        assert.equal(await adapter.deleteMany({ model, where }), 2)
        """,
    )


def test_a_site_can_hide_the_addresses_of_another_region(site: Site) -> None:
    assert site.sign_up("us", "frank").is_success
    site.run(
        "eu",
        """
        const emailAndPassword = { enabled: true, requireEmailVerification: true };
        const { api } = betterAuth({ ...auth.options, emailAndPassword });
        const body = { name: "", email: "frank@example.org", password: "correct horse" };
        assert.equal((await api.signUpEmail({ body })).user.email, body.email)
        """,
    )
