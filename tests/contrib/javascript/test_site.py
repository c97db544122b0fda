"""docs/guides/site.md, typed into one shell: for development, and with the tokens of production."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.parse import quote

import httpx
import pytest

from namestore.localcluster import LocalCluster
from namestore.localcluster._process import HOST, free_ports
from tests.support.cluster_folders import ClusterFolders
from tests.support.eventually import eventually
from tests.support.guides import GUIDES, section_of
from tests.support.javascript import packed
from tests.support.postgres import Postgres, program_of_postgres
from tests.support.wheel import ROOT

PAGE = (GUIDES / "site.md").read_text()
EXAMPLE = ROOT / "examples" / "site"
BLOCK = re.compile(r"(?ms)^```(\w+)\n(.*?)^```$")
BIN = Path(sys.executable).parent
# The page says that these reads show the change a moment later.
REPEATED = ("redirect_url", "namestore-cli lookup")

# Each program gets the token that the page's last table gives it.
WITH_TOKEN = """#!/bin/sh
case "$(basename "$0") $*" in
    "namestore-cli agent "* | "node server.js "* | "node --test") caller=application ;;
    "namestore-cli protect "*) caller=operator ;;
    "namestore-cli "* | "node erase.js "*) caller=staff ;;
    *) caller= ;;
esac
if [ -n "$caller" ]; then set -a; . "$PROD/$caller/environment"; set +a; fi
PATH=${PATH#*:} exec "$(basename "$0")" "$@"
"""
# A trigger waits only seconds for its agent, which a busy machine can exceed. Trying again is safe.
PATIENT = """
patiently() {
    for _ in 1 2 3 4 5; do
        printed=$(command "$@" 2>&1) && status=0 || status=$?
        case $printed in *"Please try again"* | *unavailable*) ;; *) break ;; esac
    done
    echo "$printed"
    return $status
}
curl() { patiently curl "$@"; }
psql() { patiently psql "$@"; }
"""


def step_of(number: int) -> str:
    return section_of("site.md", rf"{number}\. [^\n]*")


class Terminal:
    """One bash in an empty folder. It changes only ports, and the timeouts for busy machines."""

    def __init__(self, folder: Path, postgres: Postgres, stack: ExitStack) -> None:
        self.folder, self._log = folder / "my site", folder / "terminal.log"
        self.folder.mkdir()
        own = map(str, free_ports(4))
        self._ports = dict(zip(("7400", "7410", "8001", "8002"), own, strict=True))
        path = f"{BIN}:{os.environ['PATH']}:{program_of_postgres('psql').parent}"
        with self._log.open("ab") as log:
            self._bash = subprocess.Popen(
                ["/bin/bash"],
                cwd=self.folder,
                env=os.environ | {"PATH": path, "PGPORT": str(postgres.port)},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                text=True,
                start_new_session=True,
            )
        stack.enter_context(self._bash)
        stack.callback(self._close)

    def _close(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self._bash.pid, signal.SIGKILL)

    def with_ports(self, text: str) -> str:
        return re.sub(rf"(?<={HOST}:)\d+", lambda port: self._ports.get(port[0], port[0]), text)

    def wait_for(self, text: str) -> None:
        eventually(lambda: text in self._log.read_text(), text, 120)

    def type(self, commands: str) -> str:
        """Returns what commands print. Each must succeed, also inside a function."""
        assert self._bash.stdin is not None
        done, output = self.folder.with_name("done"), self.folder.with_name("output")
        done.unlink(missing_ok=True)
        commands = re.sub(r"(?m)(namestore-cli .*?)(?= &|$)", r"\1 --timeout 60", commands)
        # Programs in the background go on writing to the log.
        target = "" if " &\n" in commands else f"> '{output}'"
        output.write_text("")
        self._bash.stdin.write(
            "set -E; trap 'failed=$BASH_COMMAND' ERR; failed=\n"
            f"{{\n{self.with_ports(commands)}\n}} < /dev/null {target}\n"
            f"echo \"$failed\" > '{done}'\n"
        )
        self._bash.stdin.flush()
        failed = eventually(lambda: done.exists() and done.read_text(), commands, 280).strip()
        if not any(each in commands for each in REPEATED):
            assert not failed, f"{failed}\n{output.read_text()}\n{self._log.read_text()}"
        return output.read_text()

    def follow(self, *steps: int) -> None:
        for step in steps:
            for language, text in BLOCK.findall(step_of(step)):
                if language == "sh":
                    self.type(text)
                elif language == "console":
                    for command, shown in re.findall(r"(?m)^\$ (.*)\n((?:[^$].*\n)*)", text):
                        self._compare(command, shown)

    def _compare(self, command: str, shown: str) -> None:
        pattern = ".*".join(map(re.escape, self.with_ports(shown).strip().split("[…]")))

        def matches(output: str) -> bool:
            return bool(re.fullmatch(pattern, output.strip(), re.DOTALL))

        if any(each in command for each in REPEATED):
            eventually(lambda: matches(self.type(command)), command, 60)
        else:
            assert matches(output := self.type(command)), f"{command}\n{output}"

    def install(self) -> None:
        """Step 1. tests/project/packaging runs pip, and test_install.py packs the package."""
        ((_, text),) = BLOCK.findall(step_of(1))
        text = re.sub(r"(?m)^.*~/namestore-env.*\n", "", text)
        text = text.replace("/path/to/the/clone", f"'{ROOT}'")
        tarball = packed()
        self.type(f"cp '{tarball}' .\n" + re.sub(r"\$\(npm pack .*\)", tarball.name, text))
        server = self.folder / "server.js"
        server.write_text(self.with_ports(server.read_text()))
        glue = self.folder / "names.js"
        glue.write_text(glue.read_text().replace("{ token, ", "{ token, timeoutMs: 60_000, "))
        self.type(PATIENT)

    def start_site(self, commands: str) -> None:
        self.type(commands)
        for region in ("eu", "us"):
            self.wait_for(f"{region} serves")

    def use_site(self) -> None:
        """Steps 3 to 8, and a look at what they have left in the registry."""
        self.follow(3, 4, 5, 6)
        assert self.type("echo $acme").strip() in self.type("namestore-cli lookup user:acme")
        marta = self.type("echo $marta").strip()
        names = f"user:marta article:{marta}/hello-world"
        histories = f"for name in {names}; do namestore-cli history $name\ndone || true"
        assert self.type(histories).count("owner=") == 2
        self.follow(7, 7, 8)  # the page says that repeating an erasure is safe
        assert "owner=" not in self.type(histories)
        assert self.type(f"PGDATABASE=eu node erase.js {marta.upper()}").strip() == "erased"
        mistyped = f"PGDATABASE=eu node erase.js {marta.replace('-', '')} 2>&1 || echo failed"
        assert re.search(r"(?s)ErasureIncomplete.*failed\n$", self.type(mistyped))


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as opened:
        yield opened


@pytest.fixture
def terminal(tmp_path: Path, postgres: Postgres, stack: ExitStack) -> Terminal:
    for database in ("eu", "us"):
        stack.callback(postgres.execute, f"DROP DATABASE IF EXISTS {database} WITH (FORCE)")
    terminal = Terminal(tmp_path, postgres, stack)
    terminal.install()
    return terminal


def step_2() -> tuple[str, str, str]:
    """Returns the command that starts the registry, the line with its URL, and the rest."""
    ((_, text),) = BLOCK.findall(step_of(2))
    up, export, rest = text.split("\n", 2)
    return up, export, rest


def test_the_glue_has_at_most_25_lines_and_the_page_quotes_it() -> None:
    lines = [each.strip() for each in (EXAMPLE / "names.js").read_text().splitlines()]
    code = [each for each in lines if each and not each.startswith(("//", "/*"))]
    assert len(code) <= 25
    assert max(map(len, code)) <= 100
    (quoted,) = (text for language, text in BLOCK.findall(PAGE) if language == "js")
    assert set(quoted.splitlines()) <= set(code)


@pytest.mark.full
@pytest.mark.cluster
def test_the_page_can_be_followed(terminal: Terminal, stack: ExitStack) -> None:
    up, export, rest = step_2()
    stack.callback(terminal.type, "namestore-local-cluster down || true")
    terminal.type(f"{up} --base-port 0")
    url = LocalCluster(terminal.folder / ".namestore").http_url("n1")
    terminal.start_site(export.replace("http://127.0.0.1:7301", url) + "\n" + rest)
    terminal.use_site()
    follow_in_another_language(url)
    terminal.follow(9)


@pytest.mark.full
@pytest.mark.cluster
def test_the_tokens_of_production_can_do_what_the_page_says(
    terminal: Terminal, stack: ExitStack, tmp_path: Path
) -> None:
    machines = stack.enter_context(ClusterFolders(tmp_path))
    machines.create(3)
    machines.start_all()
    (wrappers := tmp_path / "wrappers").mkdir()
    for program in ("namestore-cli", "node"):
        (wrappers / program).write_text(WITH_TOKEN)
        (wrappers / program).chmod(0o755)
    terminal.type(f"export PROD='{machines.prod}' PATH='{wrappers}':$PATH")
    terminal.start_site(step_2()[2])
    terminal.use_site()


def follow_in_another_language(url: str) -> None:
    """Sends the requests of the page's table."""
    table = section_of("site.md", "In another language")
    slug, resolve, erase = re.findall(r"`(?:GET|POST) (\S+)`", table)
    reservation, erasure = re.findall(r"`(\{.*?\})`", table)
    headers = {"Content-Type": "application/json"}
    with httpx.Client(base_url=url, headers=headers, timeout=60) as http:
        path = slug.replace("PREFIX", quote("article:%/", safe="")).replace("TITLE", "Hello")
        assert http.post(path, content=reservation).json()["displayName"] == "article:%/hello"
        refused = http.post(path.replace("title=", "slug="), content=reservation)
        assert refused.json()["message"] == "This name is already taken."

        assert http.get(resolve.replace("NAME", "user%3AACME")).json()["database"] == "us"
        renamed = http.get(resolve.replace("NAME", "user%3Aacme-inc"))
        assert renamed.status_code == 404
        assert renamed.json()["redirect"]["displayName"] == "user:acme"

        assert http.post(erase, content=erasure).status_code == 200
        assert http.post(erase, content=erasure.replace("ID", "mistyped")).status_code == 409
