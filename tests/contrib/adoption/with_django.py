"""A region of the forum in Django. It answers calls as lines of JSON: see `regions.Program`."""

import json
import sys
import uuid
from contextlib import redirect_stdout, suppress
from typing import Any

import django
from django.conf import settings
from django.core.management import CommandError, call_command
from django.db import IntegrityError, connection

from namestore.contrib.django import bypass, database_of


class Region:
    """See `regions.Region`."""

    def __init__(self) -> None:
        from django.contrib.auth import get_user_model

        self.model: Any = get_user_model()

    def fill(self, users: dict[str, str]) -> None:
        from django.contrib.auth.hashers import make_password

        call_command("migrate", run_syncdb=True, verbosity=0)
        rows = [(key, name, make_password(key)) for key, name in users.items()]
        with bypass(), connection.cursor() as cursor:
            cursor.executemany(
                "INSERT INTO users (id, name, password, is_active) VALUES (%s, %s, %s, true)", rows
            )

    def adopt(self) -> None:
        with suppress(CommandError, SystemExit):  # there are shared names
            call_command("namestore_reconcile", "--fix")

    def sign_up(self, key: str, name: str) -> bool:
        user = self.model(id=uuid.UUID(key), name=name)
        user.set_password(key)
        try:
            user.save(force_insert=True)
        except IntegrityError:
            return False
        return True

    def rename(self, key: str, name: str) -> None:
        user = self.model.objects.get(id=key)
        user.name = name
        user.save()

    def delete(self, key: str) -> None:
        self.model.objects.get(id=key).delete()

    def leave_and_return(self, key: str, name: str) -> None:
        from django.forms import modelform_factory

        form_class = modelform_factory(self.model, fields=["name", "is_active"])
        for is_active in (False, True, True):
            user = self.model.objects.get(id=key)
            form = form_class({"name": name, "is_active": is_active}, instance=user)
            assert form.is_valid(), (name, form.errors)
            form.save()

    def log_in(self, name: str, password: str) -> bool:
        from django.contrib.auth.forms import AuthenticationForm

        is_here = database_of(self.model, name) == settings.NAMESTORE["DATABASE"]
        form = AuthenticationForm(data={"username": name, "password": password})
        return is_here and form.is_valid()

    def users(self) -> dict[str, str]:
        return {str(each.id): each.name for each in self.model.objects.all()}


def main() -> None:
    settings.configure(
        SECRET_KEY=str(uuid.uuid4()),
        INSTALLED_APPS=[
            "django.contrib.auth",
            "django.contrib.contenttypes",
            "namestore.contrib.django",
            "tests.contrib.adoption",
        ],
        AUTH_USER_MODEL="adoption.User",
        AUTHENTICATION_BACKENDS=["namestore.contrib.django.auth.ModelBackend"],
        PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
        **json.loads(sys.argv[1]),
    )
    django.setup()
    region = Region()
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        with redirect_stdout(sys.stderr):
            result = getattr(region, method)(*arguments)
        print(json.dumps(result), flush=True)  # noqa: T201


if __name__ == "__main__":
    main()
