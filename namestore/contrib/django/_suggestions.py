"""Finds values like a refused one that a field would accept."""

from collections.abc import Iterable
from random import Random

from django.db import models

from namestore.api.refusals import Refusal
from namestore.client.slugs import whole_letters
from namestore.client.suggestions import alternatives
from namestore.client.values.names import CheckResult
from namestore.contrib.django.fields import UniqueNameField
from namestore.policy import PolicyReason

COUNT = 3


def suggestions(
    field: UniqueNameField,
    value: str,
    answer: CheckResult,
    instance: models.Model | None,
    *,
    stale: bool = False,
) -> list[str]:
    """Returns up to three alternatives to a value that `answer` refuses, the best first.

    There are none if a number cannot help. Neither are there any for a reserved word, since
    `admin2` would pass for staff, or for an email address, which would be another person's.

    Raises:
        NamestoreError: The registry did not answer.
    """
    can_help = answer.policy_reason in (None, PolicyReason.TOO_SHORT)
    if not can_help or answer.refusal is Refusal.RESERVED_WORD:
        return []
    return available(field, numbered(field, value), instance, stale=stale)[:COUNT]


def numbered(field: UniqueNameField, value: str) -> list[str]:
    """Returns the value with numbers, shortened where the column or the policy may require it."""
    name = f"{field.namespace}:{value}"
    separator = "-" if isinstance(field, models.SlugField) else ""
    endings = [separator + each[len(name) :] for each in alternatives(name, COUNT, Random())]
    # The length that the policy allows is unknown, but it allows that of the value.
    lengths = field.max_length or 2 * len(value) + 7, len(value)
    return [
        whole_letters(value, length - len(ending)).rstrip(separator) + ending
        for length in lengths
        for ending in endings
        if length > 2 * len(ending)
    ]


def available(
    field: UniqueNameField,
    values: Iterable[str],
    instance: models.Model | None,
    *,
    stale: bool = False,
) -> list[str]:
    """Returns the values that the field's validators and the registry accept, in one call."""
    valid = list(filter(field.is_valid, dict.fromkeys(values)))
    answers = field.refusals(valid, instance, stale=stale)
    return [value for value, answer in zip(valid, answers, strict=True) if answer is None]
