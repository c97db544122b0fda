"""Makes the errors of a write Django's, too. Applications catch those in `namestore.errors`."""

from typing import Any

from django import db
from django.core.exceptions import ValidationError

from namestore import errors
from namestore.contrib.django._refusals import UNAVAILABLE


class NameRefused(errors.NameRefused, db.IntegrityError):
    """As from a unique index."""


class RegistryUnavailable(errors.RegistryUnavailable, db.OperationalError):
    """As from a database that is down."""

    for_users: Any = UNAVAILABLE  # the message for a form; a field can have its own


class InvalidRequest(errors.InvalidRequest, db.NotSupportedError):
    """The operation would bypass the registry, or lose rows."""


def validation_error(error: errors.NameRefused | RegistryUnavailable) -> ValidationError:
    """Returns the error that validating the field would have raised for the same cause."""
    if isinstance(error, RegistryUnavailable):
        return ValidationError(error.for_users, "unavailable")
    return ValidationError(error.message, str(error.refusal).lower())
