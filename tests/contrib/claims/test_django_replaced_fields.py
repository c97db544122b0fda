"""A site's own queries and tests work as before, after its fields are replaced by namestore's."""

from pathlib import Path

import pytest

from tests.support.programs import run_python

pytestmark = [pytest.mark.slow, pytest.mark.full]

MODELS = """
from uuid import uuid4
from django.db import models
from namestore.contrib.django.fields import UniqueEmailField, UniqueNameField

class User(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    username = UniqueNameField(namespace="user", max_length=30)
    email = UniqueEmailField(namespace="email", null=True)
    nickname = models.CharField(max_length=30, null=True)
    second_email = models.EmailField(null=True)
    about = models.TextField(null=True)

class Note(models.Model):
    author = models.ForeignKey(User, models.CASCADE, to_field="username")
"""
# This app builds a query before namestore's app is ready.
APPS = """
from django.apps import AppConfig
from django.db.models.functions import Coalesce

class Shop(AppConfig):
    name = "shop"

    def ready(self):
        users = self.get_model("User").objects
        users.annotate(shown=Coalesce("nickname", "username")).filter(shown="alice")
"""
MANAGE = """
import django
from django.conf import settings
from django.core.management import call_command

settings.configure(
    INSTALLED_APPS=["shop", "namestore.contrib.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.sqlite3"}},
    DEFAULT_AUTO_FIELD="django.db.models.AutoField",
    NAMESTORE={"ENDPOINTS": "127.0.0.1:1", "DATABASE": "eu"},
)
django.setup()
call_command("test", "shop.tests")
"""
QUERIES = """
from django.core.exceptions import FieldError
from django.db.models import Aggregate, Subquery, Value
from django.db.models.functions import Coalesce, Concat
from django.test import TestCase
from shop.models import Note, User

def shown(expression):
    return User.objects.annotate(shown=expression).get().shown

class Queries(TestCase):
    def setUp(self):
        Note.objects.create(author=User.objects.create(username="alice", email="a@example.org"))

    def test_a_name_after_a_text(self):
        for name in ("username", "note__author", Subquery(User.objects.values("username"))):
            self.assertEqual(shown(Concat(Value("@"), name)), "@alice")
        self.assertEqual(shown(Coalesce(Value(None), "second_email", "email")), "a@example.org")
        self.assertEqual(shown(Aggregate(Value("@"), "username", function="GROUP_CONCAT")), "@")

    def test_mixtures_that_django_refuses(self):
        for parts in (("about", "username"), ("username", "about"), ("nickname", "email")):
            self.assertRaisesMessage(FieldError, "mixed types", shown, Coalesce(*parts))
"""
FLUSHED_TESTS = """
from django.apps import apps
from django.core.management import call_command
from django.db import IntegrityError
from django.db.models.signals import post_migrate
from django.test import TransactionTestCase
from shop.models import User

class SignUps:
    def test_first(self):
        User.objects.create(username="alice")

    test_second = test_first

class Serialized(SignUps, TransactionTestCase):
    serialized_rollback = True

    def test_a_row_that_is_seeded_after_a_flush_has_its_name(self):
        def seed(**_):
            User.objects.create(username="alice")

        post_migrate.connect(seed, sender=apps.get_app_config("namestore"))
        call_command("flush", interactive=False)
        self.assertRaisesMessage(IntegrityError, "taken", seed)

class WithoutNamestore(SignUps, TransactionTestCase):
    available_apps = ["shop"]

    def test_many_changes_of_the_installed_apps(self):
        for _ in range(1100):  # more than Python's limit on recursion
            with self.settings(INSTALLED_APPS=["shop", "namestore.contrib.django"]):
                pass
"""


def run_site_tests(project: Path, tests: str, count: int) -> None:
    (project / "shop").mkdir()
    for module, text in {"__init__": "", "apps": APPS, "models": MODELS, "tests": tests}.items():
        (project / f"shop/{module}.py").write_text(text)
    done = run_python(MANAGE, cwd=project)
    assert done.returncode == 0, done.stderr
    assert f"Ran {count} tests" in done.stderr


def test_an_expression_mixes_a_name_with_the_same_fields_as_before(tmp_path: Path) -> None:
    run_site_tests(tmp_path, QUERIES, count=2)


def test_a_flush_without_a_signal_frees_the_names_of_a_test(tmp_path: Path) -> None:
    run_site_tests(tmp_path, FLUSHED_TESTS, count=6)
