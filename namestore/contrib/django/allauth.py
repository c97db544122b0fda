"""The adapter for django-allauth: see docs/guides/django-log-ins.md."""

from __future__ import annotations

from typing import Any

from allauth.account.adapter import DefaultAccountAdapter
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpRequest
from django.views.decorators.debug import sensitive_variables

from namestore.contrib.django.auth import counted_name

__all__ = ["AccountAdapter"]

if not hasattr(DefaultAccountAdapter, "pre_authenticate"):  # the override would never run
    raise ImproperlyConfigured(
        "namestore cannot limit the log-ins of this version of django-allauth, because its adapter "
        "has no method pre_authenticate; upgrade namestore, or use the earlier django-allauth"
    )


class AccountAdapter(DefaultAccountAdapter):  # type: ignore[misc]
    """Makes django-allauth count all spellings of a name or an address as one account.

    Set it as `ACCOUNT_ADAPTER`, or make it a base of your own adapter.
    """

    @sensitive_variables()
    def pre_authenticate(self, request: HttpRequest, **credentials: Any) -> None:
        """Counts the attempt for its account. Raises `ValidationError` if that is locked."""
        # Not the hash of `lockout_key`: allauth ends a lock-out by the stored address.
        for kind in ("email", "username"):
            if credentials.get(kind):
                credentials[kind] = counted_name(request, {kind: credentials[kind]})
        super().pre_authenticate(request, **credentials)
