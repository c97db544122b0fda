"""Validates slugs under `allow_unicode`.

Django's validator allows letters of any script, but no combining marks. Hindi and Thai write their
vowels as marks, so it would refuse most of their slugs.
"""

from collections.abc import Iterable
from typing import Any

from django import forms
from django.core.exceptions import ValidationError
from django.core.validators import validate_unicode_slug

from namestore.client.slugs import is_mark


def allowing_marks(validators: Iterable[Any]) -> list[Any]:
    """Returns the validators of a slug field, with one that allows marks in place of Django's."""
    return [_validate if each is validate_unicode_slug else each for each in validators]


def _validate(slug: str) -> None:
    try:
        validate_unicode_slug("".join(char for char in set(slug) if not is_mark(char)))
    except ValidationError as error:
        raise ValidationError(error.message, error.code, {"value": slug}) from None


class SlugFormField(forms.SlugField):
    """Django's form field, but with `allow_unicode` it also allows marks."""

    def __init__(self, **kwargs: Any) -> None:
        super().__init__(**kwargs)
        self.validators = allowing_marks(self.validators)
