"""Makes the errors of a write Django's, too. Applications catch those in `namestore.errors`."""

from __future__ import annotations

from django import db

from namestore import errors


class NameRefused(errors.NameRefused, db.IntegrityError):
    """As from a unique index."""


class RegistryUnavailable(errors.RegistryUnavailable, db.OperationalError):
    """As from a database that is down."""


class InvalidRequest(errors.InvalidRequest, db.NotSupportedError):
    """The operation would bypass the registry, or lose rows."""
