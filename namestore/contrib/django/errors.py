"""The exceptions of `save()` and `delete()`. After each of them, the row is unchanged."""

from __future__ import annotations

from django.db import IntegrityError, OperationalError

from namestore.errors import NameTaken, Unavailable


class NameRefused(NameTaken, IntegrityError):
    """The registry refused the name, as a unique index would.

    Attributes:
        message: A sentence that the application can show to its user.
        metadata: `field` is the name of the model's field, and `refusal` the reason, such as TAKEN.
    """


class RegistryUnavailable(Unavailable, OperationalError):
    """The registry did not answer in time. It is safe to save or delete the row again."""
