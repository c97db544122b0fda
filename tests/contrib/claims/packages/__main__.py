"""Runs one module. Arguments: its name, PostgreSQL's URL, and Django's settings or null."""

import json
import sys
from importlib import import_module, invalidate_caches
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from namestore.testing import registry


def set_up_django(url: str, given: dict[str, Any]) -> None:
    """Checks a project, and creates its tables with migrations in the working directory."""
    import django
    from django.conf import settings
    from django.core.management import call_command

    parts = urlsplit(url)
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": parts.path.removeprefix("/")}
    database |= {"HOST": parts.hostname, "PORT": parts.port, "USER": parts.username}
    usual = ["django.contrib.auth", "django.contrib.contenttypes", "namestore.contrib.django"]
    unmigrated = given.pop("unmigrated", ())  # their tables come from the models, which is faster
    regions = {each: each for each in given.pop("regions", ())}
    others = {each: {"ENGINE": "django.db.backends.sqlite3", "NAME": each} for each in regions}
    settings.configure(
        INSTALLED_APPS=[*given.pop("apps"), *usual, __package__],
        DATABASES={"default": database, **others},
        NAMESTORE={"ENDPOINTS": "127.0.0.1:1", "DATABASE": {"default": "eu", **regions}},
        SILENCED_SYSTEM_CHECKS=["namestore.W002"],  # these tests need no policies
        MIGRATION_MODULES={"packages": "made_migrations", **dict.fromkeys(unmigrated)},
        DEFAULT_AUTO_FIELD="django.db.models.AutoField",
        **given,
    )
    Path("made_migrations").mkdir()
    Path("made_migrations/__init__.py").touch()
    django.setup()
    call_command("check", fail_level="WARNING")
    call_command("makemigrations", "packages", verbosity=0)
    invalidate_caches()
    call_command("migrate", verbosity=0, run_syncdb=bool(unmigrated))
    call_command("makemigrations", "packages", check_changes=True)


def main(module: str, url: str, settings: str) -> None:
    given = json.loads(settings)
    with registry() as names:

        def held() -> list[str]:
            """Returns the names in the registry; pending ones with a question mark."""
            return [each.display_name + "?" * each.pending for each in names.list()]

        if given is not None:
            from django.core.management import call_command

            set_up_django(url, given)
            import_module(f"{__package__}.{module}").run(held)
            call_command("namestore_reconcile")  # raises if the registry differs from the rows
        else:
            import_module(f"{__package__}.{module}").run(held, names, url)


main(*sys.argv[1:])
