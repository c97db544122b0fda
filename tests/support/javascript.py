"""Packs the npm package, and installs it into projects as a user would."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import sys
from collections.abc import Mapping
from functools import cache
from hashlib import sha256
from pathlib import Path

import pytest

from namestore.server.http.openapi import document
from tests.support.programs import run_program
from tests.support.wheel import ROOT

PACKAGE = ROOT / "clients" / "javascript"


def npm(*arguments: object, cwd: Path) -> str:
    """Runs npm, and returns its output. Its scripts find this Python."""
    path = os.pathsep.join([str(Path(sys.executable).parent), os.environ["PATH"]])
    done = run_program("npm", *arguments, cwd=cwd, env=os.environ | {"PATH": path}, timeout=280)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def _install_tools() -> None:
    """Installs the package's development tools, unless they are up to date."""
    done = PACKAGE / "node_modules" / ".installed"
    wanted = (PACKAGE / "package.json").read_text()
    if not done.exists() or done.read_text() != wanted:
        options = ("--no-audit", "--no-fund", "--no-package-lock", "--prefer-offline")
        npm("install", *options, cwd=PACKAGE)
        done.write_text(wanted)


@cache
def packed() -> Path:
    """Returns the tarball that `npm publish` would upload. Skips the test without Node.js 20.

    This also checks the types, and leaves the tools and `dist` in the package's directory.
    """
    found = shutil.which("npm") and shutil.which("node") and run_program("node", "--version").stdout
    if not found or int(found[1:].partition(".")[0]) < 20:
        pytest.skip("needs Node.js 20 or newer, and npm")
    files = {*PACKAGE.glob("*"), *PACKAGE.glob("src/**/*")} - {PACKAGE / "src" / "openapi.ts"}
    sources = b"".join(each.read_bytes() for each in sorted(files) if each.is_file())
    digest = sha256(sources + json.dumps(document()).encode()).hexdigest()
    directory = PACKAGE / "build" / digest[:16]
    with (PACKAGE / "package.json").open() as lock:  # several processes run tests
        fcntl.flock(lock, fcntl.LOCK_EX)
        _install_tools()
        if not any(directory.glob("*.tgz")):
            for stale in ("build", "dist"):
                shutil.rmtree(PACKAGE / stale, ignore_errors=True)
            directory.mkdir(parents=True)
            npm("pack", "--pack-destination", directory, cwd=PACKAGE)
    (tarball,) = directory.glob("*.tgz")
    return tarball


def npm_project(directory: Path, *packages: str) -> Path:
    """Installs the packed package and others into a directory, and returns the directory.

    If it has a `package.json`, its dependencies are installed too, and the tarball replaces its
    `namestore`. Otherwise it becomes a project of ES modules.
    """
    tarball, manifest = packed(), directory / "package.json"
    directory.mkdir(parents=True, exist_ok=True)
    project = json.loads(manifest.read_text()) if manifest.exists() else {"type": "module"}
    project.setdefault("dependencies", {})["namestore"] = f"file:{tarball}"
    manifest.write_text(json.dumps(project))
    npm("install", "--no-audit", "--no-fund", "--prefer-offline", *packages, cwd=directory)
    return directory


def check_types(directory: Path, files: Mapping[str, str], *options: str) -> None:
    """Checks files of JavaScript as TypeScript, with `tsc --strict`, in a new directory."""
    directory.mkdir()
    for name, code in files.items():
        (directory / f"{name.removesuffix('js')}ts").write_text(code)
    tsc = PACKAGE / "node_modules" / ".bin" / "tsc"
    options += ("--strict", "--noEmit", "--skipLibCheck", "--target", "es2022")
    done = run_program(tsc, *options, *directory.iterdir(), cwd=directory, timeout=280)
    assert done.returncode == 0, done.stdout
