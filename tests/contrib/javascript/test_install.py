"""The npm package installs from a clone with Node.js alone, as docs/guides/javascript.md says."""

import os
import re
import shutil
from pathlib import Path

import pytest

from tests.support.guides import commands_in, section_of
from tests.support.javascript import PACKAGE, packed
from tests.support.programs import files_that_git_adds, run_program
from tests.support.wheel import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.full]

INSTALL = section_of("javascript.md", "Install")
FROM_CLONE = commands_in(INSTALL)[0]
(FROM_GIT,) = re.findall(r"`(npm install 'git\+.*?)`", INSTALL)
COMMIT = "git -c user.name=Ann -c user.email=ann@example.org commit --quiet --message First"
USE = """
const { TestRegistry } = require("namestore/testing");
new TestRegistry().register("user:alice").then((record) => console.log(record.name));
"""


@pytest.mark.parametrize("command", (FROM_CLONE, FROM_GIT), ids=("clone", "git"))
def test_it_installs_without_python_and_without_a_script_to_approve(
    command: str, tmp_path: Path
) -> None:
    packed()  # skips the test without Node.js
    clone, project, programs = tmp_path / "clone", tmp_path / "project", tmp_path / "programs"
    built = shutil.ignore_patterns("node_modules", "dist", "build", "*.tgz")
    shutil.copytree(PACKAGE, clone / "clients" / "javascript", ignore=built)
    shutil.copy(ROOT / ".gitignore", clone)
    assert "clients/javascript/src/openapi.ts" in files_that_git_adds(clone)
    programs.mkdir()
    for name in ("python", "python3"):
        (programs / name).symlink_to("/bin/false")
    # In a hook of git, its variables would point to the developer's own repository.
    variables = {key: value for key, value in os.environ.items() if not key.startswith("GIT_")}
    variables["PATH"] = f"{programs}:{variables['PATH']}"

    def run(line: str, folder: Path) -> str:
        done = run_program("bash", "-c", line, cwd=folder, env=variables, timeout=280)
        assert done.returncode == 0, done.stdout + done.stderr
        assert "script" not in done.stderr.replace("javascript", ""), done.stderr
        return done.stdout.strip()

    commit = run(f"{COMMIT} && git rev-parse HEAD", clone)
    command = command.replace("/path/to/the/clone", f"'{clone}'").replace("HASH", commit)
    command = command.replace("https://HOST/REPOSITORY.git", clone.as_uri())
    project.mkdir()
    (project / "package.json").write_text("{}")
    (project / "use.js").write_text(USE)
    run(command, project)
    assert run("node use.js", project) == "user:alice"
