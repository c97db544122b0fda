"""Keeps the Django app's catalogues equal to its code. It needs Babel, but not GNU gettext.

    python tools/translations.py write   # updates the template and each .po, and compiles them
    python tools/translations.py check   # exits with 1 if a file is out of date or incomplete

To add a language, copy django.pot to LANGUAGE/LC_MESSAGES/django.po, translate it, and write.
"""

import re
import sys
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path

from babel.messages import Catalog, Message
from babel.messages.extract import DEFAULT_KEYWORDS, extract_from_dir
from babel.messages.mofile import write_mo
from babel.messages.pofile import read_po, write_po

APP = Path(__file__).resolve().parents[1] / "namestore/contrib/django"
LOCALE = APP / "locale"
_KEYWORDS = DEFAULT_KEYWORDS | {"gettext_lazy": None, "ngettext_lazy": (1, 2)}
_PLACEHOLDER = re.compile(r"%\(\w+\)\w|%")


class _Catalog(Catalog):
    """A catalogue without dates and addresses, so that its files change only with its messages."""

    @property
    def mime_headers(self) -> list[tuple[str, str]]:
        return [
            ("Language", str(self.locale or "")),
            ("Plural-Forms", self.plural_forms),
            ("Content-Type", "text/plain; charset=utf-8\n"),  # Babel does not end the last line
        ]


def _files() -> Iterator[tuple[Path, bytes, list[str]]]:
    """Yields each file, what it should contain, and the messages that lack a good translation."""
    ids = [found[2] for found in extract_from_dir(APP, keywords=_KEYWORDS)]
    for path in (LOCALE / "django.pot", *sorted(LOCALE.glob("*/LC_MESSAGES/django.po"))):
        language = path.parts[-3] if path.suffix == ".po" else None
        old = read_po(BytesIO(path.read_bytes())) if language else Catalog()
        comment = "# The messages of namestore's Django app."
        catalog = _Catalog(locale=language, header_comment=comment, fuzzy=False)
        for each in ids:
            known = old.get(each) or Message(each)
            catalog.add(each, known.string, flags=known.flags, user_comments=known.user_comments)
        text, compiled = BytesIO(), BytesIO()
        write_po(text, catalog, width=100)
        lacking = [str(each.id) for each in catalog if language and each.id and not _is_good(each)]
        yield path, text.getvalue().rstrip() + b"\n", lacking
        if language:
            write_mo(compiled, catalog)
            yield path.with_suffix(".mo"), compiled.getvalue(), []


def _is_good(message: Message) -> bool:
    """Returns True if each form is translated, with the placeholders of the original."""
    original, texts = message.id, [message.string]
    if message.pluralizable:
        original, texts = message.id[0], message.string or [""]
    wanted = sorted(_PLACEHOLDER.findall(original))
    return not message.fuzzy and all(
        text and sorted(_PLACEHOLDER.findall(text)) == wanted for text in texts
    )


def problems() -> list[str]:
    """Returns what is out of date or incomplete."""
    found = []
    for path, content, lacking in _files():
        name = path.relative_to(LOCALE)
        if not path.exists() or path.read_bytes() != content:
            found.append(f"{name} is out of date; run: python tools/translations.py write")
        found += [f"{name}: translate, with the same placeholders: {each}" for each in lacking]
    return found


def main(arguments: list[str]) -> int:
    """Runs the command, and returns its exit code."""
    if arguments not in (["write"], ["check"]):
        print(__doc__, file=sys.stderr)
        return 2
    if arguments == ["write"]:
        for path, content, _ in _files():
            path.write_bytes(content)
    found = problems()
    print("\n".join(found) or "The catalogues are complete and current.")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
