"""docs/guides/site.md, typed into one shell: for development, and with the tokens of production."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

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
REPEATED = ("namestore-cli lookup",)
# It says that these commands exit with 1.
FAILING = ("protect us ",)

# Each program gets the token that the page's last table gives it.
WITH_TOKEN = """#!/bin/sh
case "$(basename "$0") $*" in
    "namestore-cli agent "* | "node server.js "* | "node --test" | "php "*) caller=application ;;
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
# Uses the page's glue in the database us, after its steps. EXAMPLE stands for its example.
PHP_SITE = r"""
$db = new PDO('pgsql:dbname=us');
$sign_up = $db->prepare('INSERT INTO users (username, email) VALUES (?, ?)');
$refusal = function (string $username, ?string $email = null) use ($sign_up) {
    try {
        $sign_up->execute([$username, $email]);
    } catch (PDOException $error) {
        return explain($error);
    }
};
$insert = $db->prepare('INSERT INTO posts (author, title, slug) VALUES (?, ?, ?) RETURNING slug');
$slugs_given = [];
foreach (['php', 'php', 'new'] as $words) {
    [$author, $title] = [null, $words];
    EXAMPLE
    $slugs_given[] = $insert->fetchColumn();
}
echo json_encode([
    'taken here' => $refusal('acme'),
    'taken there' => $refusal('user4711'),
    'invalid' => $refusal('mia', "x\nHINT:  typed by the visitor"),
    'slugs' => $slugs_given,
    'renamed' => locate('user:acme-inc')['owner'],
    'anonymous' => locate('article:%/PHP')['database'],
    'unknown' => [locate('user:no-one'), locate('article:%/a b')],
]);
"""


def step_of(number: int) -> str:
    return section_of("site.md", rf"{number}\. [^\n]*")


def blocks_of(text: str, language: str) -> list[str]:
    return [block for given, block in BLOCK.findall(text) if given == language]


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
        if commands.startswith(FAILING):
            assert failed
        elif not any(each in commands for each in REPEATED):
            assert not failed, f"{failed}\n{output.read_text()}\n{self._log.read_text()}"
        return output.read_text()

    def follow(self, *steps: int) -> None:
        for step in steps:
            self._follow(BLOCK.findall(step_of(step)))

    def _follow(self, blocks: list[tuple[str, str]]) -> None:
        for language, text in blocks:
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
        text = "".join(blocks_of(step_of(1), "sh"))
        text = re.sub(r"(?m)^.*~/namestore-env.*\n", "", text)
        text = text.replace("/path/to/the/clone", f"'{ROOT}'")
        tarball = packed()
        self.type(f"cp '{tarball}' .\n" + re.sub(r"\$\(npm pack .*\)", tarball.name, text))
        server = self.folder / "server.js"
        server.write_text(self.with_ports(server.read_text()))
        glue = self.folder / "names.js"
        glue.write_text(glue.read_text().replace("{ token, ", "{ token, timeoutMs: 60_000, "))
        self.type(PATIENT)

    def start_site(self) -> None:
        """Step 2, after its first block has started a registry."""
        self._follow(BLOCK.findall(step_of(2))[1:])
        for region in ("eu", "us"):
            self.wait_for(f"{region} serves")

    def use_site(self) -> None:
        """Steps 3 to 8, and a look at what they have left in the registry."""
        self.follow(3, 4, 5, 6)
        acme = self.type("echo us.users.$acme").strip()
        assert acme in self.type("namestore-cli lookup user:acme")
        names = "user:marta email:marta@example.org article:eu.users.2/hello-world"
        histories = f"for name in {names}; do namestore-cli history $name\ndone || true"
        assert self.type(histories).count("owner=") == 3
        self.follow(7)
        assert "owner=" not in self.type(histories)
        assert self.type("node erase.js eu 2").strip() == "erased"  # repeating it is safe
        unknown = "node erase.js eu 999 2>&1 || echo failed"
        assert re.search(r"(?s)ErasureIncomplete.*failed\n$", self.type(unknown))
        self.follow(8)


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


def code_in(text: str) -> list[str]:
    lines = [each.strip() for each in text.splitlines()]
    return [each for each in lines if each and not each.startswith(("//", "/*"))]


def test_the_glue_has_at_most_30_lines_and_the_page_quotes_the_example() -> None:
    code = code_in((EXAMPLE / "names.js").read_text())
    assert len(code) <= 30
    assert max(map(len, code)) <= 100
    (quoted,) = blocks_of(PAGE, "js")
    assert set(code_in(quoted)) <= set(code)
    assert blocks_of(PAGE, "sql") == [(EXAMPLE / "schema.sql").read_text()]


@pytest.mark.full
@pytest.mark.cluster
@pytest.mark.timeout(900)  # it starts dozens of programs, which is slow on a busy machine
def test_the_page_can_be_followed(terminal: Terminal, stack: ExitStack) -> None:
    up, export = blocks_of(step_of(2), "sh")[0].splitlines()
    stack.callback(terminal.type, "namestore-local-cluster down || true")
    terminal.type(f"{up} --base-port 0")
    url = LocalCluster(terminal.folder / ".namestore").http_url("n1")
    terminal.type(export.replace("http://127.0.0.1:7301", url))
    terminal.start_site()
    terminal.use_site()
    erase_over_http(terminal, url)
    terminal.follow(9)


@pytest.mark.full
@pytest.mark.cluster
@pytest.mark.timeout(900)  # it starts dozens of programs, which is slow on a busy machine
def test_the_tokens_of_production_can_do_what_the_page_says(
    terminal: Terminal, stack: ExitStack, tmp_path: Path
) -> None:
    machines = stack.enter_context(ClusterFolders(tmp_path))
    machines.create(3)
    machines.start_all()
    (wrappers := tmp_path / "wrappers").mkdir()
    for program in ("namestore-cli", "node", "php"):
        (wrappers / program).write_text(WITH_TOKEN)
        (wrappers / program).chmod(0o755)
    terminal.type(f"export PROD='{machines.prod}' PATH='{wrappers}':$PATH")
    terminal.start_site()
    terminal.use_site()
    terminal.type('cp "$PROD/application/authority.pem" .')
    use_the_glue_for_php(terminal)


def erase_over_http(terminal: Terminal, url: str) -> None:
    ((path, body),) = re.findall(r"`POST (\S+)` with `(.*?)`", PAGE)
    body = body.replace("eu.users.17", "eu.users.1")
    headers = {"Content-Type": "application/json"}
    with httpx.Client(base_url=url, headers=headers, timeout=60) as http:
        assert http.post(path, content=body).status_code == 409
        terminal.type("psql eu -c 'DELETE FROM users WHERE id = 1'")
        assert http.post(path, content=body).status_code == 200


def use_the_glue_for_php(terminal: Terminal) -> None:
    if not shutil.which("php"):
        pytest.skip("the rest needs PHP; install the packages php-cli and php-pgsql")
    explain, with_slug, example, locate = blocks_of(PAGE, "php")
    script = "<?php\n" + explain + with_slug + locate + PHP_SITE.replace("EXAMPLE", example)
    (terminal.folder / "site.php").write_text(script)
    seen = json.loads(terminal.type("php site.php"))
    status, message, field = seen.pop("invalid")
    assert (status, field) == (409, "email")
    assert "visitor" not in message
    assert "taken" not in message
    assert seen == {
        "taken here": [409, "This name is already taken.", "username"],
        "taken there": [409, "This name is already taken.", "username"],
        "slugs": ["php", "php-2", "new-2"],
        "renamed": terminal.type("echo us.users.$acme").strip(),
        "anonymous": "us",
        "unknown": [None, None],
    }
