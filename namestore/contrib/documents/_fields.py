"""The fields with names: how they are configured, and how their values become names.

The document {"tenant": "acme", "url": {"path": "prices"}} can have the name page:acme/prices:

- "url.path" is the field's *path*, and "page" is its *namespace*.
- The field's value, "prices", is called the *local part* here.
- "tenant" is the field's *scope*, if it has one. Another tenant can have a page "prices", too.
- If the field is a slug, its *title* is the field from which an empty slug is generated.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import KW_ONLY, dataclass
from numbers import Number
from typing import Any

from namestore.api.names import NAMESPACE
from namestore.client.slugs import TITLE_SLUG_CHARS_MAX, Slugify, SlugSearch, is_chosen
from namestore.contrib._claims._rows import SLUG_CHARS_MIN, local_part_of, slug_search
from namestore.contrib.documents._store import Document
from namestore.errors import ConfigError, InvalidRequest

# A later part that begins with a digit could be a position in a list, as in "emails.0".
_PATH = re.compile(r"(?!namestore_)[^.$]+(\.[^.$0-9][^.$]*)*")


@dataclass(frozen=True)
class Scoped:
    """A field whose names are unique only among the documents with the same value in `scope`.

    Attributes:
        namespace: Such as "page". Its policy must be `scoped`.
        scope: A field with a string, a whole number, an ObjectId or a UUID, such as "tenant".
    """

    namespace: str
    _: KW_ONLY
    scope: str


@dataclass(frozen=True)
class Slug:
    """A field whose name is generated if it is empty: `hello-world`, `hello-world-2`, and so on.

    A slug that its author chose is never replaced, unless it is a whole SHA.

    Attributes:
        namespace: Such as "post".
        populate_from: The field with the title. Without a usable title, the slug is a short SHA.
        length_max: The maximum length of a generated slug, in characters; at least 16. Under a
            shorter policy, a slug still fits, but a first post may get a number, and a repeated
            title a SHA alone.
        scope: As for `Scoped`. None: the slugs are unique in the whole namespace.
        slugify: A function that turns the title into a slug. None: transliterate it to ASCII.
    """

    namespace: str
    _: KW_ONLY
    populate_from: str | None = None
    length_max: int = TITLE_SLUG_CHARS_MAX
    scope: str | None = None
    slugify: Slugify | None = None


class NameField:
    """One field with a name. Its methods take the values of a document by their dotted paths.

    `spell` is the store's function from a value to its text, such as "int:17" for 17.
    """

    def __init__(
        self, path: str, given: str | Scoped | Slug, spell: Callable[[object], str | None]
    ) -> None:
        self.path, self._spell = path, spell
        self._slug = given if isinstance(given, Slug) else None
        self.is_slug = self._slug is not None
        self.title = self._slug.populate_from if self._slug else None
        self.namespace = given.namespace if isinstance(given, Scoped | Slug) else given
        self.scope = given.scope if isinstance(given, Scoped | Slug) else None
        self.paths = [each for each in (path, self.scope, self.title) if each is not None]
        for each in self.paths:
            if not _PATH.fullmatch(each):
                raise ConfigError(
                    f"{each!r} must be a field such as 'email' or 'local.email', outside any list"
                )
        if not NAMESPACE.fullmatch(str(self.namespace)) or self.namespace == "namestore":
            raise ConfigError(
                f"give {path} a namespace of its own, without a colon, such as 'user'"
            )
        if self._slug and self._slug.length_max < SLUG_CHARS_MIN:
            raise ConfigError(f"the length_max of a slug must be at least {SLUG_CHARS_MIN}")

    def local_part_in(self, values: Document) -> str | None:
        """Returns the field's value. Only text that is not empty is a name."""
        value = values.get(self.path)
        return value if isinstance(value, str) and value else None

    def name_in(self, values: Document) -> str | None:
        """Returns the name as the registry has it. None: it has none, or a bad scope."""
        local_part, scope = self.local_part_in(values), self._scope_in(values)
        if local_part is None or scope is None:
            return None
        return f"{self.namespace}:{scope}{local_part}"

    def prefix_in(self, values: Document) -> str:
        """Returns a name's start, such as "page:acme/". Raises `InvalidRequest` for a bad scope."""
        if (scope := self._scope_in(values)) is None:
            raise InvalidRequest(
                f"{self.scope} must be a str, a whole number, an ObjectId, a UUID or None",
                field=str(self.scope),
            )
        return f"{self.namespace}:{scope}"

    def local_part_of(self, name: str) -> str:
        """Returns the local part of a name: "prices" for "page:acme/prices"."""
        return name.partition("/" if self.scope else ":")[2]

    def search(self, values: Document, *, generates: bool) -> SlugSearch | None:
        """Returns a search that offers slugs to claim, or None if no slug is to be generated.

        A slug is generated in two cases: the field is empty and `generates` is true, or the field
        has a whole SHA, which does not count as a slug that an author has chosen. In any other
        case, and in a field that is not a slug, the value stays as it is.
        """
        local_part = self.local_part_in(values)
        if not self._slug or is_chosen(local_part):
            return None
        if local_part is None and not generates:
            return None  # the slug is being removed, or stays empty
        prefix, title = self.prefix_in(values), self._title_in(values)
        return slug_search(prefix, local_part, title, self._slug.length_max, self._slug.slugify)

    def candidates(self, values: Document) -> list[str]:
        """Returns the name to claim if there is no `search`. Empty: the field has no name."""
        local_part = self.local_part_in(values)
        return [] if local_part is None else [self.prefix_in(values) + local_part]

    def check(self, values: Document) -> None:
        """Raises `InvalidRequest` if the field has a value that cannot become a name."""
        if not isinstance(value := values.get(self.path), str | None):
            raise InvalidRequest(
                f"{self.path} must be one str or None, not {type(value).__name__}; a list cannot "
                "have names",
                field=self.path,
            )
        if value:
            self.prefix_in(values)

    def _title_in(self, values: Document) -> str:
        title = values.get(self.title or "")
        if isinstance(title, bool) or not isinstance(title, str | Number | None):
            raise InvalidRequest(
                f"{self.title} must be a str, because {self.path} is generated from it",
                field=str(self.title),
            )
        return "" if title is None else str(title)

    def _scope_in(self, values: Document) -> str | None:
        """Returns the part of a name that stands for the scope: "acme/" in page:acme/prices.

        The result is "" if this field is configured without a scope. It is None if the document has
        a value that cannot be a scope, such as a list.
        """
        if self.scope is None:
            return ""
        value = values.get(self.scope)
        if not isinstance(value, str | None):
            if (text := self._spell(value)) is None:
                return None
            value = text.partition(":")[2]  # "int:17" is "17", as in an SQL table
        # The imported function `local_part_of` (not the method) escapes a scope and puts it before
        # a name. The name is empty here, which leaves "acme/", or "%/" for a scope of None. "Names
        # within a scope" in docs/policies.md has the rule for escaping.
        return local_part_of("", scope=[value])


def value_at(document: Document, path: str) -> Any:
    """Returns the value at a dotted path, such as "local.email", or None if it is missing.

    If "local" is not a mapping, the result depends on what it is instead:

    - A string or a number cannot contain an address, so the result is None.
    - Anything else is returned itself, such as the list in {"local": [{"email": ...}]}. MongoDB's
      queries find an address in that list, so the field must not pass for empty. Callers refuse the
      list, because it is not a string.
    """
    value: Any = document
    for part in path.split("."):
        if not isinstance(value, Mapping):
            return None if isinstance(value, str | Number) else value
        value = value.get(part)
    return value


def with_value(document: Document, path: str, value: object) -> dict[str, Any]:
    """Returns a copy of a document with a value at a dotted path. None removes the field."""
    first, _, rest = path.partition(".")
    if not rest:
        others = {field: each for field, each in document.items() if field != first}
        return others if value is None else {**others, first: value}
    inner = document.get(first)
    if not isinstance(inner, Mapping) and value is None:
        return dict(document)
    return {**document, first: with_value(inner if isinstance(inner, Mapping) else {}, rest, value)}
