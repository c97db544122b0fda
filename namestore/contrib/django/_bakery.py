"""Lets model_bakery make rows. It finds a field's generator by the exact class of the field."""

from importlib.util import find_spec
from random import SystemRandom
from string import digits

from django.apps import apps

from namestore.contrib.django.fields import UniqueEmailField, name_fields

_LENGTH = 12


def add_generators() -> None:
    """Adds defaults, if the package is installed. A project's own generators come first."""
    if find_spec("model_bakery") is None:
        return
    from model_bakery.generators import default_mapping

    for model in apps.get_models():
        for field in name_fields(model):
            default_mapping.setdefault(
                type(field), _address if isinstance(field, UniqueEmailField) else _name
            )


def _address() -> str:
    return f"{_name(None)}@example.org"


def _name(max_length: int | None) -> str:
    """Returns a letter and digits, which are valid as a username and a slug, and not a word."""
    return ("n" + "".join(SystemRandom().choices(digits, k=_LENGTH - 1)))[:max_length]


_name.required = ["max_length"]  # type: ignore[attr-defined]
