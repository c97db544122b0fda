"""With the lazy imports of Python 3.15, a module that only listens is never loaded by itself."""

import os
import sysconfig
from pathlib import Path

import pytest

from namestore import PRESETS, NameStore
from tests.support.programs import run_program
from tests.support.served_node import served_node
from tests.support.wheel import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.full]

# Only namestore's imports are lazy, because protobuf and SQLAlchemy fail with lazy imports.
LAZY = """
import sys, uuid

sys.set_lazy_imports_filter(
    lambda importer, *_: importer.startswith("namestore") and not importer.endswith("_pb2")
)
"""
SQLALCHEMY = """
import sqlalchemy as sa
from sqlalchemy import orm
from namestore import NameStore
from namestore.contrib.sqlalchemy import attach, unique_name

class Base(orm.DeclarativeBase):
    pass

class User(Base):
    __tablename__ = "users"
    id = orm.mapped_column(sa.Uuid, primary_key=True, default=uuid.uuid4)
    username: orm.Mapped[str] = unique_name("user")

engine = sa.create_engine("sqlite://")
attach(engine, NameStore(sys.argv[1], timeout=60, wait_for_settle=True), database="eu")
Base.metadata.create_all(engine)
with orm.Session(engine) as session:
    session.add_all([User(username="ann"), gone := User(username="ben")])
    session.commit()
    session.delete(gone)
    session.commit()
"""
DJANGO = """
import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection

settings.configure(
    # Given the package instead, Django would load all imports of `apps` to find this class.
    INSTALLED_APPS=["namestore.contrib.django.apps.NamestoreConfig", "accounts"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
    NAMESTORE={"ENDPOINTS": sys.argv[1], "DATABASE": "eu", "TIMEOUT": 60, "WAIT_FOR_SETTLE": True},
)
django.setup()
from accounts.models import User

call_command("migrate", run_syncdb=True, skip_checks=True)
User.objects.create(username="ann")
User.objects.create(username="ben").delete()
"""
MODELS = """
import uuid
from django.db import models
from namestore.contrib.django.fields import UniqueNameField

class User(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    username = UniqueNameField(namespace="user", max_length=30)
"""


@pytest.mark.parametrize("site", (SQLALCHEMY, DJANGO), ids=("sqlalchemy", "django"))
def test_rows_have_their_names(tmp_path: Path, site: str) -> None:
    if not (python := os.environ.get("PYTHON315")):
        pytest.skip("PYTHON315 is not set")
    (tmp_path / "accounts").mkdir()
    (tmp_path / "accounts" / "models.py").write_text(MODELS)
    # The client, Django and SQLAlchemy need no extension that was built for one Python.
    path = os.pathsep.join((str(ROOT), sysconfig.get_path("purelib")))
    variables = os.environ | {"PYTHONPATH": path, "PYTHONDONTWRITEBYTECODE": "1"}
    with served_node(tmp_path / "node") as node, NameStore(node.endpoint, timeout=60) as names:
        names.put_namespace("user", PRESETS["username"])
        command = (python, "-X", "lazy_imports=all", "-c", LAZY + site, node.endpoint)
        done = run_program(*command, cwd=tmp_path, env=variables)
        assert done.returncode == 0, done.stderr
        assert [each.name for each in names.list("user:")] == ["user:ann"]
