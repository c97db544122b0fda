"""If another library changes a private part that namestore uses, the project does not start."""

import pytest

from tests.support.programs import run_python

pytestmark = pytest.mark.slow

PROGRAM = """
import sys, django
from django.conf import settings
from django.db.models import Model

usual = ["django.contrib.auth", "django.contrib.contenttypes"]
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(
    INSTALLED_APPS=[*usual, "namestore.contrib.django"], DATABASES={"default": database}
)
exec(sys.argv[1])
"""
RENAMED_HOOK = """
import inspect, textwrap
from django.db.models.sql import compiler
source = textwrap.dedent(inspect.getsource(compiler.SQLCompiler.execute_sql))
exec(source.replace("as_sql", "to_sql"), vars(compiler))
compiler.SQLCompiler.execute_sql = compiler.execute_sql
django.setup()
"""
OTHER_COMPILER = """
from django.db.models.sql import DeleteQuery
DeleteQuery.compiler = "SQLCompiler"
django.setup()
"""
ALLAUTH = """
django.setup()
from allauth.account.adapter import DefaultAccountAdapter
del DefaultAccountAdapter.pre_authenticate
import namestore.contrib.django.allauth
"""


@pytest.mark.full
@pytest.mark.parametrize(
    ("change", "part"),
    (
        ("del Model._save_table; django.setup()", "_save_table"),
        ("Model._save_table = lambda self, cls, raw, *more: None; django.setup()", "_save_table"),
        (RENAMED_HOOK, "UpdateQuery"),
        (OTHER_COMPILER, "DeleteQuery"),
        (ALLAUTH, "pre_authenticate"),
    ),
    ids=("removed", "other arguments", "renamed hook", "other compiler", "allauth"),
)
def test_a_changed_part_is_refused(change: str, part: str) -> None:
    error = run_python(PROGRAM, change).stderr.splitlines()[-1]
    assert "ImproperlyConfigured: namestore cannot" in error
    assert part in error
