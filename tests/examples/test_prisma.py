"""The npm package's store for Prisma, as its guide sets it up, with real Prisma on PostgreSQL."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import psycopg
import pytest

from tests.support.javascript import npm_project
from tests.support.postgres import Postgres
from tests.support.programs import run_program
from tests.support.served_node import served_node

GUIDE = Path(__file__).resolve().parents[2] / "docs" / "guides" / "javascript.md"
TABLES = """
CREATE TABLE "User" (id text PRIMARY KEY, username text, email text, namestore_stamp text);
CREATE TABLE posts (
    blog bigint, id serial, title text, path text, namestore_stamp text, PRIMARY KEY (blog, id)
) PARTITION BY LIST (blog);
CREATE TABLE first PARTITION OF posts DEFAULT;
"""

pytestmark = [pytest.mark.full, pytest.mark.slow]


def new_database(server: Postgres, name: str) -> str:
    """Returns its URL for a role that is no superuser."""
    server.execute(f"CREATE DATABASE {name} OWNER app")
    url = server.url(name).replace("postgres@", "app:secret@")
    with psycopg.connect(url) as connection:
        connection.execute(TABLES)
    return url


def test_the_store_keeps_names_unique(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Prisma's client needs no engine. Its command would download one for migrations, and report
    # its use.
    monkeypatch.setenv("PRISMA_SCHEMA_ENGINE_BINARY", "/bin/false")
    monkeypatch.setenv("CHECKPOINT_DISABLE", "1")
    project = shutil.copytree(Path(__file__).with_name("prisma"), tmp_path / "project")
    section = GUIDE.read_text().partition("## With Prisma")[2]
    model, accounts, *_ = re.findall(r"(?ms)^```(?:prisma|js)\n(.*?)^```$", section)
    (project / "accounts.mjs").write_text(accounts)
    with (project / "schema.prisma").open("a") as schema:
        schema.write(model)
    generated = run_program("npx", "--no", "prisma", "generate", cwd=npm_project(project))
    assert generated.returncode == 0, generated.stderr

    with Postgres() as server, served_node(tmp_path / "node") as node:
        server.execute("CREATE ROLE app LOGIN PASSWORD 'secret'")
        urls = {f"{name.upper()}_URL": new_database(server, name) for name in ("eu", "us")}
        with Postgres(server) as standby:
            urls |= {"STANDBY_URL": standby.url("eu"), "NAMESTORE_URLS": node.http}
            ended = run_program(
                "node", "cases.mjs", cwd=project, env=os.environ | urls, timeout=200
            )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert re.search(r"pass [1-9]", ended.stdout), ended.stdout
