"""The authentication backend that accepts any spelling of a user's present name.

Invariant: every failed log-in hashes a password and asks the registry, so that its duration does
not show whether the user exists.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from asgiref.sync import sync_to_async
from django.contrib.auth import backends, get_user_model
from django.core.exceptions import ObjectDoesNotExist
from django.http import HttpRequest
from django.views.decorators.debug import sensitive_variables

from namestore.contrib.django.lookups import database_of, get_by_name
from namestore.errors import NamestoreError

__all__ = ["ModelBackend"]

_log = logging.getLogger("namestore.auth")


class ModelBackend(backends.ModelBackend):
    """Django's `ModelBackend`, but `alice` also logs in as `Alice`. A former name does not.

    A log-in with the exact name and the right password makes no call. While the registry is down,
    only such log-ins succeed.

    Attributes:
        field: The `UniqueNameField` with which users log in, such as "email". None: the model's
            `USERNAME_FIELD`.
    """

    field: str | None = None

    @sensitive_variables()
    def authenticate(
        self,
        request: HttpRequest | None,
        username: str | None = None,
        password: str | None = None,
        **kwargs: Any,
    ) -> Any:
        """Returns the active user with this name and password, or None."""
        model: Any = get_user_model()
        field = self.field or model.USERNAME_FIELD
        typed = kwargs.get(field) if username is None else username
        if typed is None or password is None:
            return None
        name, user = str(typed), None
        # Not the manager's `get_by_natural_key`: a collation can match old names and look-alikes.
        with _despite_errors(), suppress(ObjectDoesNotExist):
            user = get_by_name(model, name, field=field)
        if user is None:
            model().set_password(password)  # takes as long as checking it
        elif user.check_password(password) and self.user_can_authenticate(user):
            return user
        elif getattr(user, field) == name:
            with _despite_errors():
                database_of(model, name, field=field)  # the call that any other name has cost
        return None

    @sensitive_variables()
    async def aauthenticate(
        self,
        request: HttpRequest | None,
        username: str | None = None,
        password: str | None = None,
        **kwargs: Any,
    ) -> Any:
        """Runs `authenticate` in a thread."""
        return await sync_to_async(self.authenticate)(request, username, password, **kwargs)


@contextmanager
def _despite_errors() -> Iterator[None]:
    try:
        yield
    except NamestoreError as error:
        _log.warning("only exact names can log in: %s", error)
