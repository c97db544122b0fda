"""The step of social-auth's pipeline that picks a username: see docs/guides/other-packages.md."""

from __future__ import annotations

from typing import Any

from django.utils.text import slugify

from namestore.client.values import CheckResult
from namestore.contrib.django.fields import UniqueNameField
from namestore.contrib.django.suggestions import available, numbered, suggestions
from namestore.core.policy import PolicyReason
from namestore.errors import OutcomeUnknown, Unavailable

__all__ = ["get_username"]


def get_username(
    strategy: Any, details: Any, backend: Any, user: Any = None, *args: Any, **kwargs: Any
) -> dict[str, str] | None:
    """Replaces `social_core.pipeline.user.get_username`, and picks a name that is available.

    It prefers the name that the original step chooses. Next come that name shortened, without
    unusual characters or with a number, and last a neutral one, such as `user482913`. A reserved
    word and an email address get no number. It reserves nothing. For an existing user, it makes no
    call.

    Raises:
        social_core.exceptions.AuthException: The registry did not answer, or refuses all of these
            names. Logging in again is safe.
    """
    from social_core.exceptions import AuthException
    from social_core.pipeline import user as steps

    chosen: dict[str, str] | None
    chosen = steps.get_username(strategy, details, backend, user, *args, **kwargs)
    if user or chosen is None:
        return chosen
    users = strategy.storage.user
    # The step `create_user` writes the name to USERNAME_FIELD, unless that has its own value.
    has_own = users.username_field() in backend.setting("USER_FIELDS", steps.USER_FIELDS)
    fields = {each.name: each for each in users.user_model()._meta.fields}
    field = fields.get("username" if has_own else users.username_field())
    if not isinstance(field, UniqueNameField):
        return chosen
    try:
        found = _available(field, chosen["username"])
    except (Unavailable, OutcomeUnknown) as error:
        raise AuthException(backend, field.error_messages["unavailable"]) from error
    if not found:
        raise AuthException(backend, f"the registry refuses each name that was tried for {field}")
    return {"username": found[0]}


def _available(field: UniqueNameField, wanted: str) -> list[str]:
    """Returns names that a new user can have, the best first."""
    plain = [] if "@" in wanted else [slugify(wanted)]  # an address must not become public
    for label in filter(field.is_valid, dict.fromkeys([wanted, *plain])):
        (refusal,) = field.refusals([label], None)
        if refusal is not None and (limit := _characters_max(refusal)) and "@" not in label:
            return _available(field, label[: min(limit, len(label) - 1)])
        if found := [label] if refusal is None else suggestions(field, label, refusal, None):
            return found
    return available(field, sorted(numbered(field, "user"), key=len, reverse=True), None)


def _characters_max(refusal: CheckResult) -> int:
    """Returns the policy's limit if a name is refused as too long, or else 0."""
    details = refusal.policy_details
    return details.limit if details and refusal.policy_reason is PolicyReason.TOO_LONG else 0
