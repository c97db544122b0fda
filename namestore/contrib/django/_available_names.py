"""Turns a name that no person chose, such as one from an identity provider, into a usable one."""

from collections.abc import Iterator

from django.core.exceptions import ImproperlyConfigured, ValidationError
from django.db import models, router
from django.utils.text import slugify

from namestore.api.limits import TYPED_CHARS_MAX
from namestore.client.values.names import CheckResult
from namestore.contrib._claims._rows import is_storable
from namestore.contrib.django._lookups import name_field
from namestore.contrib.django._suggestions import available, numbered, suggestions
from namestore.contrib.django.fields import UniqueNameField, all_rows
from namestore.errors import Refused
from namestore.policy import PolicyReason


def available_name(model: type[models.Model], wish: str | None, *, field: str | None = None) -> str:
    """Returns a valid name that a new row can have: the wish, or the nearest one that is free.

    After the wish come the wish with a number, shortened or without unusual characters, and last a
    neutral name, such as `user482913`. A reserved word gets no number, and no part of an email
    address is used. It reserves nothing, so `save()` can still raise `NameRefused`; ask again then.

    Args:
        model: The model of the new row.
        wish: Any text, which may be empty or None. It is cut to 1,000 code points.
        field: The field with the name, as for `get_by_name`. It must have no scope.

    Raises:
        namestore.errors.Refused: No name that was tried is allowed, as in a full namespace.
        namestore.errors.RegistryUnavailable: The registry did not answer. A retry is safe.
        ImproperlyConfigured: `field` does not fit the model.
    """
    own = name_field(model, field)
    if own.scope is not None:
        raise ImproperlyConfigured(f"{own} has a scope; a UniqueSlugField generates such names.")
    with own.translated_errors():
        for value in _granted(own, wish or ""):
            if _fits_table(own, value):
                return value
    raise Refused(f"the registry refuses each name that was tried for {own}; check its policy")


def _granted(field: UniqueNameField, wish: str) -> Iterator[str]:
    """Yields names that the field's validators and the registry accept, the best first."""
    is_address = "@" in wish  # it must not become public, and a part of it is another person's
    wish = wish[:TYPED_CHARS_MAX]
    spellings = (
        [wish] if is_address else [each[: field.max_length] for each in (wish, slugify(wish))]
    )
    for value in filter(field.is_valid, filter(is_storable, dict.fromkeys(spellings))):
        (refusal,) = field.refusals([value], None)
        if refusal is None:
            yield value
            yield from available(field, numbered(field, value), None)
        elif (limit := _characters_max(refusal)) and not is_address:
            yield from _granted(field, value[: min(limit, len(value) - 1)])
            return
        else:
            yield from suggestions(field, value, refusal, None)
    yield from available(field, sorted(numbered(field, "user"), key=len, reverse=True), None)


def _characters_max(refusal: CheckResult) -> int:
    """Returns the policy's limit if a name is refused as too long, or else 0."""
    details = refusal.policy_details
    return details.limit if details and refusal.policy_reason is PolicyReason.TOO_LONG else 0


def _fits_table(field: UniqueNameField, value: str) -> bool:
    """Applies what the registry does not know: rows without a name, and the rule of Django."""
    try:
        field.validate_without_policy(value)
    except ValidationError:
        return False
    rows = all_rows(field.model, router.db_for_write(field.model))
    return not (field.unique and rows.filter(**{field.attname: value}).exists())
