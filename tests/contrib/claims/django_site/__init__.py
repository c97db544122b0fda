"""A Django project with two databases. Importing it sets Django up; `connect` chooses each."""

from typing import Any
from urllib.parse import urlsplit

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connections

settings.configure(
    INSTALLED_APPS=["namestore.contrib.django", __name__],
    DATABASES={alias: {"ENGINE": "django.db.backends.sqlite3"} for alias in ("default", "other")},
    NAMESTORE={"ENDPOINTS": "127.0.0.1:1", "DATABASE": {"default": "eu", "other": "us"}},
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    LOGGING_CONFIG=None,
    SECRET_KEY="x",
)
django.setup()


def connect(alias: str, url: str, **sqlite_options: Any) -> None:
    """Points an alias to a database, whose URL is in SQLAlchemy's form."""
    parts = urlsplit(url)
    given: dict[str, Any] = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": sqlite_options}
    if parts.scheme != "sqlite":
        given = {"ENGINE": f"django.db.backends.{parts.scheme.partition('+')[0]}", "OPTIONS": {}}
        given |= {"HOST": parts.hostname, "PORT": parts.port, "USER": parts.username}
    connections[alias].close()
    del connections[alias]
    connections.settings[alias].update(given, NAME=parts.path.removeprefix("/"))


def create_tables(alias: str) -> None:
    """Creates the tables, unless an earlier test has left them."""
    if "django_site_user" not in connections[alias].introspection.table_names():
        call_command("migrate", database=alias, run_syncdb=True, verbosity=0, skip_checks=True)
