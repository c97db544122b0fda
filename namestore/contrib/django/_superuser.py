"""Makes `createsuperuser` report a refused name in one line, instead of a traceback.

The command reports only what validating a field raises. But triggers refuse a name of `auth.User`
later, when the row is saved. A command of this app cannot replace it, because Django prefers the
command of the app that comes first in `INSTALLED_APPS`.
"""

from functools import wraps
from importlib import import_module
from typing import Any

from django.apps import apps
from django.core.management import CommandError

from namestore import errors


def report_refusals() -> None:
    """Wraps the command, so that a refusal or an outage becomes a `CommandError`."""
    if not apps.is_installed("django.contrib.auth"):
        return
    command = import_module("django.contrib.auth.management.commands.createsuperuser").Command
    original = command.handle

    @wraps(original)
    def handle(*arguments: Any, **options: Any) -> Any:
        try:
            return original(*arguments, **options)
        except (errors.NameRefused, errors.RegistryUnavailable) as error:
            raise CommandError(error.message) from error

    command.handle = handle
