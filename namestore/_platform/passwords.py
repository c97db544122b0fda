"""Keeps passwords out of errors that repeat what a user has given."""

import re

# Up to the last @, because a password can contain an unescaped one.
_IN_URL = re.compile(r"://.*@")
# As libpq takes it, after the ? of a URL or in a connection string.
_AS_PARAMETER = re.compile(r"(password\s*=\s*)('[^']*'|\S+)")


def without_passwords(text: str) -> str:
    """Hides the credentials in a text, as in postgresql://…@host/shop."""
    return _AS_PARAMETER.sub(r"\1…", _IN_URL.sub("://…@", text))


def has_password(url: str) -> bool:
    """Whether a URL has a password before its host, as s3://key:secret@bucket does."""
    return re.match(r"\w+://[^/]*:.*@", url) is not None
