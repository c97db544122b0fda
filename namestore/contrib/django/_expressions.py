"""Keeps `Coalesce("first_name", "username")` working after the second field is replaced.

Django gives an expression the type of its first part. That part's field must be an instance of the
class of each later part, or Django raises "mixed types". A `CharField` is no `UniqueNameField`, so
a query that worked before would fail, and no system check would notice.

Django gets the fields of the parts from the undocumented method `get_source_fields`. This module
wraps it. The columns themselves keep their fields, and so their lookups and conversions.
"""

from collections.abc import Callable
from functools import wraps
from typing import Any

from django.db.models import Aggregate
from django.db.models.expressions import BaseExpression

_PlainClass = Callable[[Any], type]


def mix_like_plain_fields(name_field: type, plain_class: _PlainClass) -> None:
    """Lets a name follow the same parts as the field of Django that it extends, and no others.

    Args:
        name_field: The base class of the fields with names.
        plain_class: Returns the class of Django that such a field extends.
    """
    for expression in (BaseExpression, Aggregate):  # `Aggregate` does not call its base's method
        _wrap(expression, name_field, plain_class)


def _wrap(expression: Any, name_field: type, plain_class: _PlainClass) -> None:
    original = expression.get_source_fields

    @wraps(original)
    def get_source_fields(self: BaseExpression) -> list[Any]:
        fields = original(self)  # None stands for a part without a type, such as NULL
        first = next((field for field in fields if field is not None), None)

        def counts_as_first(field: Any) -> bool:
            return isinstance(field, name_field) and isinstance(first, plain_class(field))

        return [first if counts_as_first(field) else field for field in fields]

    expression.get_source_fields = get_source_fields
