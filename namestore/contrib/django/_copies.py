"""Finds the fields that only repeat the names of other columns, because a package copied them.

Such a field becomes a plain one, also in migrations. Any other copy stays registered: a needless
claim fails loudly, but a missing one would go unnoticed.
"""

import copy
import sys
from typing import Any


def is_version(field: Any) -> bool:
    """Returns True if the field is in a table that keeps the versions of another one's rows."""
    model, original = field.model, field.copied_from
    if hasattr(model, "pgh_tracked_model"):  # django-pghistory builds new fields, with no trace
        return True
    if original is None or field.unique:
        return False
    # A row has several versions, so its name and its primary key repeat in their table.
    repeating = {each.name for each in model._meta.local_fields if not each.unique}
    return original._meta.pk.name in repeating


def replaced_by(field: Any) -> Any:
    """Returns the field that django-modeltranslation has replaced by adding this one, or None.

    The original column gets the name of whichever language is active. The package copies its class
    for each language, so it must stay as it is until the last one.
    """
    original = getattr(field, "translated_field", None)
    settings = sys.modules.get("modeltranslation.settings")
    if original is None or settings is None:
        return None
    field.translated_field = copy.copy(original)  # it describes the translation in migrations
    return original if field.language == settings.AVAILABLE_LANGUAGES[-1] else None
