"""The present fields of Django and SQLAlchemy take over the tables of a released version.

Each file in `fields/` has a site's SQLite database, and its registry. Ann and Bob have signed up.
Then the site's process died with two open claims: Carl's row was committed, and Dora's was not.
"""

import os
import sqlite3
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from uuid import UUID

import pytest

from namestore import NameStore
from tests.support.programs import run_program
from tests.support.served_node import PATIENCE_SECONDS, served_node
from tests.support.wheel import ROOT
from tests.system.golden.test_storage_bytes import pack, unpack

pytestmark = [pytest.mark.slow, pytest.mark.parametrize("framework", ("django", "sqlalchemy"))]

_FOLDER = Path(__file__).parent / "fields"
_FILES = {each: _FOLDER / f"{each}-1.tar.gz" for each in ("django", "sqlalchemy")}


def test_released_tables_are_swept_and_changed(framework: str, tmp_path: Path) -> None:
    """The site has not migrated yet, as just after a deployment."""
    unpack(_FILES[framework], tmp_path)
    with _registry(tmp_path) as (endpoint, names):
        assert len(names.claims.list("eu")) == 2
        _run_site(framework, tmp_path, endpoint, "sweep", "change")
        owners = {each.name: each.owner for each in names.list()}
        assert not names.claims.list("eu")
    assert owners == {"user:anna": str(UUID(int=1)), "user:carl": str(UUID(int=3))}


def test_migrated_tables_equal_new_ones(framework: str, tmp_path: Path) -> None:
    """It fails if a released migration is edited, or a table changes without a migration."""
    old, new = tmp_path / "old", tmp_path / "new"
    unpack(_FILES[framework], old)
    new.mkdir()
    for site in (old, new):
        _run_site(framework, site, "127.0.0.1:1", "migrate")
    assert _definitions(old) == _definitions(new)


def _definitions(site: Path) -> dict[str, list]:
    """Returns namestore's tables with their columns, and its indexes."""
    with closing(sqlite3.connect(site / "eu.db")) as db:
        found = db.execute("SELECT name FROM sqlite_master WHERE tbl_name LIKE 'namestore%'")
        return {name: db.execute(f"PRAGMA table_info({name})").fetchall() for (name,) in found}


@contextmanager
def _registry(site: Path) -> Iterator[tuple[str, NameStore]]:
    with served_node(site / "node") as node:
        with NameStore(node.endpoint, timeout=PATIENCE_SECONDS) as names:
            yield node.endpoint, names


def _run_site(framework: str, site: Path, endpoint: str, *steps: str) -> None:
    program = sys.executable, "-m", "tests.system.golden.field_sites"
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    done = run_program(*program, framework, endpoint, *steps, cwd=site, env=environment)
    assert done.returncode == 0, done.stderr


def write_missing() -> None:
    for framework, file in _FILES.items():
        if file.exists():
            continue
        with tempfile.TemporaryDirectory() as scratch:
            site = Path(scratch)
            with _registry(site) as (endpoint, _):
                _run_site(framework, site, endpoint, "migrate", "sign_up", "sweep", "crash")
            _definitions(site)  # opening the database rolls the last transaction back
            pack(file, site, "node", "eu.db")
