"""The form that `forms` exports as `PasswordResetForm`. It needs `django.contrib.auth`."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from django.contrib.auth import forms, get_user_model
from django.core.exceptions import ObjectDoesNotExist

from namestore.contrib.django._lookups import get_by_name
from namestore.contrib.django.auth import despite_errors


class PasswordResetForm(forms.PasswordResetForm):
    """Django's form, but it finds an account by any spelling, and mails the stored address.

    The user's `EMAIL_FIELD` must be a field of namestore. While the registry is down, the form
    finds only what Django's own finds, and its answer stays the same.
    """

    def get_users(self, email: str) -> Iterator[Any]:
        """Returns the active users who have this address and a usable password."""
        model: Any = get_user_model()
        users = list(super().get_users(email))
        with despite_errors(), suppress(ObjectDoesNotExist):
            user = get_by_name(model, email, field=model.get_email_field_name())
            if user.is_active and user.has_usable_password() and user not in users:
                users.append(user)
        return iter(users)
